import { AsyncLocalStorage } from "node:async_hooks";

import type { RunningAttempt } from "./attempt.js";
import type { Instance } from "./instance.js";

/** The instance, and the step attempt if any, on whose behalf the current code runs. */
export const scope = new AsyncLocalStorage<{ instance: Instance; attempt?: RunningAttempt }>();
