import type { StartOptions } from "../client/client.js";
import type { ClientOptions } from "../client/options.js";
import type { Duration } from "../durations.js";

/** Without `endpoints` or `REKINDLE_ENDPOINTS`, an embedded cluster runs on `.rekindle/`, or on `REKINDLE_DIR`. */
export interface ServeOptions extends ClientOptions {
  /** Becomes `ctx.loaded`. */
  state?: unknown;
  /** Names this release of the code, such as its image's tag. New sessions go to the newest version that has workers. */
  version?: string;
  /** Serves only these roles of the protocol. Other services supply the rest. */
  roles?: readonly string[];
  /** How long `close` lets running steps finish. Default: 25 seconds. */
  grace?: Duration;
  /** How many steps run at once. Others wait, or move to another worker. Default: no limit. */
  maxSteps?: number;
}

/** `version` names the code in this process, as it does for `serve`, so it has to be a string. */
export interface RunOptions extends Omit<ServeOptions, "timeout" | "version">, StartOptions {}
