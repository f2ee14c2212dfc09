import type { Payload } from "../codecs/envelope.js";
import { decode } from "../codecs/plain.js";
import type { Notice } from "./cluster.js";
import type { Report } from "./options.js";

/** Collects what clients would see of one run. */
export class Transcript {
  readonly report: Report = {
    result: undefined,
    elapsedMs: 0,
    outputs: {},
    streams: {},
    events: {},
    messages: [],
    published: [],
    replies: [],
    labels: {},
    warnings: [],
    crashes: 0,
    inconclusive: 0,
    orphanedSteps: [],
    crashOrphans: {},
  };

  constructor(private readonly session: string) {}

  /** The name under which the report lists a role. */
  nameOf({ session, role }: { session: string; role: string }): string {
    return session === this.session ? role : `${session}/${role}`;
  }

  addRole(name: string, events: string[]): void {
    this.report.events[name] = events;
    this.report.outputs[name] = [];
    this.report.streams[name] = [];
  }

  note(notice: Notice, payload: Payload): void {
    const { report } = this;
    const isOwn = "session" in notice && notice.session === this.session;
    if (notice.type === "sent" && isOwn) report.messages.push([notice.from, notice.to, notice.label]);
    else if (notice.type === "published" && isOwn) report.published.push(decode(payload));
    else if (notice.type === "replied" && isOwn) report.replies.push(decode(payload));
    else if (notice.type === "output") report.outputs[this.nameOf(notice)]?.push(decode(payload));
    else if (notice.type === "stream") report.streams[this.nameOf(notice)]?.push(decode(payload));
    else if (notice.type === "retracted") report.outputs[this.nameOf(notice)]?.splice(-notice.outputs, notice.outputs);
    else if (notice.type === "finished") {
      report.result = decode(payload);
      report.orphanedSteps = notice.orphaned;
      report.labels = notice.labels;
    }
  }
}
