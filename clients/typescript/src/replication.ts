/** Declares the options for a role's standbys, voting copies and planned restarts, and the hooks that run before its code. */

import { type Duration, milliseconds } from "./durations.js";
import { AppError } from "./errors.js";

export interface ReplicationOptions {
  /** Loaded processes that each agent keeps ready to take over the role. */
  standby?: number;
  /** An odd number of copies that run in separate processes and vote on the role's messages, outputs and result. */
  replicas?: number;
  /** Replace a process after this time. */
  restartEvery?: Duration;
  /** Replace a process after so many sessions. */
  restartEverySessions?: number;
  /** Replace a process whose resident memory exceeds this. */
  restartAboveBytes?: number;
  /** Roles whose services this one uses outside the protocol. It is held while they restart. */
  reliesOn?: readonly string[];
  /** Runs once in each process of the role, before its code. A standby runs it in advance. */
  onLoad?: () => void | Promise<void>;
  /** Runs before the code of a restarted role. An error counts as one of the role. */
  onRecovery?: (recovery: Restart) => void | Promise<void>;
}

/** @internal */
export interface Hooks {
  /** Calls `onLoad`, unless an earlier call has succeeded or is still running. */
  readonly load: (() => Promise<void>) | undefined;
  readonly onRecovery: ReplicationOptions["onRecovery"];
}

/** @internal Returns the keys of the manifest, the hooks, and the other options. The cluster checks the values. */
export function splitReplication<T extends ReplicationOptions>(options: T) {
  const { standby, replicas, restartEvery, restartEverySessions, restartAboveBytes, reliesOn, ...others } = options;
  const { onLoad, onRecovery, ...rest } = others;
  if ([onLoad, onRecovery].some((hook) => hook !== undefined && typeof hook !== "function")) {
    throw new AppError("`onLoad` and `onRecovery` must be functions");
  }
  const keys = {
    standby,
    replicas,
    restart_every_ms: restartEvery === undefined ? undefined : milliseconds(restartEvery),
    restart_every_sessions: restartEverySessions,
    restart_above_bytes: restartAboveBytes,
    relies_on: reliesOn,
  };
  const hooks: Hooks = { load: onLoad === undefined ? undefined : once(onLoad), onRecovery };
  return { keys, hooks, rest };
}

function once(load: () => void | Promise<void>): () => Promise<void> {
  let loading: Promise<void> | undefined;
  return () =>
    (loading ??= Promise.resolve()
      .then(load)
      .catch((error: unknown) => {
        loading = undefined;
        throw error;
      }));
}

/** Why a role was restarted, and from where. */
export interface Restart {
  readonly session: string;
  readonly role: string;
  readonly reason: "crash" | "exception" | "violation" | "agent" | "dependency" | "rejuvenation" | "disagreement";
  /** A sentence for people. */
  readonly cause: string;
  /** Whether the role resumes from a checkpoint, and not from its beginning. */
  readonly fromCheckpoint: boolean;
  /** The number of recorded events that the role repeats before it does anything new. */
  readonly replay: number;
}
