/** Declares the options with which a client or a worker connects to a cluster. They are public, so they use no type of Node. */

import type { Duration } from "../durations.js";

/** Each option defaults to the CLI's environment variable, such as `REKINDLE_ENDPOINTS` or `REKINDLE_TOKEN_FILE`. */
export interface ClientOptions {
  /** `host:port` of some or all nodes, as a list or separated by commas. `https://host:port` requires TLS. */
  endpoints?: string | readonly string[];
  /** How long a call is retried while no leader answers. Default: 30 s. */
  timeout?: Duration;
  token?: string;
  tokenFile?: string;
  secretFile?: string;
  /** Holds `ca.pem`, `cert.pem` and `key.pem`. With a worker token, `ca.pem` is enough. */
  tlsDir?: string;
}
