import { AsyncLocalStorage } from "node:async_hooks";

import type { Context } from "../../context.js";
import type { Current } from "../../hooks.js";
import type { Memos } from "../matching/memos.js";
import type { Chance } from "../replay/chance.js";
import type { Clock } from "../replay/clock.js";
import type { Start } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Running } from "./activity.js";
import type { Environment } from "./environment.js";

/** What stands in for the standard library's clocks and generators in a role. */
export interface Sources {
  readonly clock: Clock;
  readonly chance: Chance;
  isReplaying(): boolean;
  hasPendingCalls(): boolean;
}

/** What the code of a role or a step can reach without a `ctx`. */
export interface Ambient {
  readonly link: Link;
  readonly start: Start;
  readonly memos: Memos;
  readonly context: Context | undefined;
  readonly environment: Environment;
  /** Set while the function of a role runs that has to get the same values in each replay. */
  readonly sources: Sources | undefined;
  describe(attempt?: Running): Current;
  /** Ends the role, as if its function had thrown. */
  interrupt(error: unknown): void;
}

/** The instance, and the step attempt or cleanup if any, on whose behalf the current code runs. */
export const scope = new AsyncLocalStorage<{ instance: Ambient; attempt?: Running; isCleanup?: true }>();
