/** One role of one session through all its instances, and the frames that wait for its turn. */

import type { Host } from "../worker/host.js";
import type { FromWorker, ToWorker } from "../worker/transport/frames.js";
import type { Frame } from "./cluster.js";

export class Player {
  readonly inbox: Frame<ToWorker>[] = [];
  readonly outbox: Frame<FromWorker>[] = [];
  readonly events: string[] = [];
  /** Those that the cluster has not answered. */
  readonly requests = new Map<number, FromWorker>();
  id = 0n;
  /** The frames that the cluster has written to the instance. */
  seen = 0;
  hasStarted = false;
  hasReportedIdle = false;
  error: unknown;

  /**
   * @param name The role, after the session's id and a slash if that is a child session.
   * @param family The same for all players that run one function.
   */
  constructor(
    readonly name: string,
    readonly family: string,
    readonly host: Host,
  ) {}

  get hasFrames(): boolean {
    return this.inbox.length + this.outbox.length > 0;
  }

  get isAlive(): boolean {
    return this.host.instance(this.id) !== undefined;
  }

  get isBlocked(): boolean {
    return this.host.instance(this.id)?.isBlocked ?? true;
  }

  /** Switches to a new instance, which begins with these frames. */
  begin(id: bigint, frames: Frame<ToWorker>[]): void {
    this.id = id;
    this.seen = frames.length;
    this.requests.clear();
    this.inbox.push(...frames);
  }

  noteReceived(header: ToWorker): void {
    this.hasStarted ||= header.type === "start";
    this.hasReportedIdle = false;
    if (header.type === "cancel") this.events.push("was cancelled");
    if (!("request" in header) || header.type === "run") return;
    const request = describeRequest(this.requests.get(header.request));
    this.requests.delete(header.request);
    if (header.type === "message") this.events.push(`received \`${header.label}\` from \`${header.from}\``);
    else if (header.type === "child") this.events.push(`learned that the child \`${header.id}\` is ${header.status}`);
    else if (header.type === "fired") this.events.push("woke from a sleep");
    else this.events.push(`${header.type === "result" ? "finished" : "received"} ${request}`);
  }

  noteSent(header: FromWorker): void {
    this.hasReportedIdle = false;
    if (header.type === "cancelled" || header.type === "done") this.requests.clear();
    else if (header.type === "send") this.events.push(`sent \`${header.label}\` to \`${header.to}\``);
    else if (header.type === "output") this.events.push("emitted an output");
    else if (header.type === "checkpoint") this.events.push("saved a checkpoint");
    else if ("request" in header && header.request && header.type !== "complete") this.requests.set(header.request, header);
  }

  /** Whether it has a numbered question or a callback of this name. */
  asks(name: string): boolean {
    const listens = [...this.requests.values()].flatMap((it) => (it.type === "listen" ? [it] : []));
    return listens.some((it) => (it.callback ? name === "callback" : it.exclusive && it.name === name));
  }

  describeWaits(): string[] {
    return [...this.requests.values()].map((request) => `role \`${this.name}\` waits for ${describeRequest(request)}`);
  }
}

function describeRequest(header: FromWorker | undefined): string {
  switch (header?.type) {
    case "receive":
      return header.from ? `a message from \`${header.from}\`` : "a message";
    case "listen":
      return `the signal \`${header.callback ? "callback" : header.name}\``;
    case "step":
      return `step \`${header.name}\``;
    case "call":
      return `the child \`${header.name}\``;
    default:
      return "a timer";
  }
}
