import type { Start } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Gate } from "./gate.js";
import type { Lineage } from "./lineage.js";
import type { Progress } from "./progress.js";
import type { Requests } from "./requests.js";

/** The parts of an instance with which a call is recorded and replayed. */
export interface Recorder {
  readonly start: Start;
  readonly link: Link;
  readonly progress: Progress;
  readonly lineage: Lineage;
  readonly requests: Requests;
  readonly gate: Gate;
}
