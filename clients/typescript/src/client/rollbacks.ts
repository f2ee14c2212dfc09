/** Rewinds, forks, and rollbacks as the cluster reports them. */

import type { Reply } from "./protobuf.js";

export interface RewindOptions {
  /** The role that goes back; without `step`, to its checkpoint. Needed only if several roles have the step. */
  role?: string;
  /** A step's key, or its name for its last call. Default: the last step, if it failed. */
  step?: string;
  /** Continue on the app's latest revision. */
  upgrade?: boolean;
}

/** The roles that go back to a recovery line, and what becomes of their steps. */
export interface Rollback {
  /** "failure", "divergence", "rewind" or "fork". */
  origin: string;
  cause: string;
  /** Positions are numbers of events since the role's start. */
  cuts: { role: string; fromPosition: number; toPosition: number; reason: string }[];
  unaffected: string[];
  /** `fate` is "compensated", "kept", "repeated", or "uncompensated" if the effect stays and the step may run again. */
  steps: { role: string; key: string; name: string; fate: string }[];
}

export function rollback(plan: Reply): Rollback {
  return {
    origin: plan.string(2),
    cause: plan.string(3),
    cuts: plan
      .messages(4)
      .map((it) => ({ role: it.string(1), fromPosition: it.number(2), toPosition: it.number(3), reason: it.string(4) })),
    unaffected: plan.strings(5),
    steps: plan
      .messages(6)
      .map((it) => ({ role: it.string(1), key: it.string(2), name: it.string(3), fate: it.string(4) })),
  };
}
