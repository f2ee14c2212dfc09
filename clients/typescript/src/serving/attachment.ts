import { MessageChannel } from "node:worker_threads";

import type { App } from "../app.js";
import { NO_VALUE } from "../codecs/envelope.js";
import { after } from "../durations.js";
import { Host } from "../worker/host.js";
import type { Environment } from "../worker/steps/environment.js";
import { Answer } from "../worker/transport/answer.js";
import { frameWriter } from "../worker/transport/connection.js";
import type { Write } from "../worker/transport/frames.js";
import type { Owner } from "../worker/transport/grant.js";
import { Loan } from "../worker/transport/places.js";
import type { AttemptTable } from "./attempts.js";
import { Claims } from "./claims.js";
import { Lease } from "./lease.js";
import type { Attached, Closed, Dial, Received } from "./sockets.js";
import type { SocketThread } from "./thread.js";

/** How long steps get to react to their signal once the grace period is over. */
const ABORT_TIMEOUT_MS = 500;

/** One connection to one agent, and the instances that it hosts. Only their attempts outlive it. */
export class Attachment implements Owner {
  /** The connection's id, or `undefined` if it closes before the agent accepts it. */
  readonly accepted = new Answer<string | undefined>();
  readonly closed = new Answer<Closed>();
  readonly #channel = new MessageChannel();
  readonly #lease = new Lease();
  readonly #write = frameWriter<object>({ write: (bytes) => this.#post(bytes) });
  readonly #unposted: Buffer[] = [];
  readonly #effects = new Set<Promise<unknown>>();
  readonly #host: Host;
  readonly #claims: Claims;
  #loan: Loan | undefined;
  #isStopped = false;

  constructor(
    app: App,
    environment: Environment,
    thread: SocketThread,
    dial: Omit<Dial, "port" | "lease">,
    private readonly attempts: AttemptTable,
  ) {
    const write: Write = (id, header, payload) => {
      if (!this.isOver) this.#write(id, header, payload);
    };
    const code = String(app.codeDigest());
    this.#host = new Host(app, write, {
      ...environment,
      code,
      connections: attempts.connections,
      isFenced: () => this.isOver,
      isDraining: () => attempts.isDraining,
      begin: (id, run) => this.#claims.begin(id, run),
      loan: () => this.#loan,
      track: (ending) => this.#track(ending),
    });
    this.#claims = new Claims(attempts, this.#host, this);
    this.#channel.port1
      .on("message", (frames: Received[]) => frames.forEach((frame) => this.#receive(frame)))
      .on("close", () => this.#close({ type: "close", message: "the thread of its socket has ended" }));
    thread.dial({ ...dial, port: this.#channel.port2, lease: this.#lease.memory });
  }

  /** Resolves when the steps of a stopped connection have ended. */
  async quiet(): Promise<void> {
    while (this.#effects.size > 0) await Promise.allSettled(this.#effects);
  }

  /** Lets the agent restart the instances of that connection before its lease expires. */
  confirmEnd(connection: string): void {
    this.#write(0n, { type: "ended", connection });
  }

  /** Closes the connection when its running steps are recorded, or after `graceMs`. */
  async drain(graceMs: number): Promise<void> {
    const connection = this.accepted.done ? await this.accepted.promise : undefined;
    if (connection !== undefined) {
      this.#write(0n, { type: "drain", grace_ms: graceMs });
      if (await within(graceMs, this.closed.promise)) return;
    }
    this.#stop();
    this.attempts.giveUp((owner) => owner === this);
    if (connection !== undefined && (await within(ABORT_TIMEOUT_MS, this.quiet()))) this.confirmEnd(connection);
    setImmediate(() => this.#channel.port1.postMessage(null));
    await this.closed.promise;
  }

  get isOver(): boolean {
    return this.#isStopped || this.#lease.isOver;
  }

  get silenceMs(): number {
    return this.#lease.silenceMs;
  }

  #receive([id, header, contentType = "", { buffer, byteOffset, length } = NO_VALUE.body]: Received): void {
    if (header.type === "attached") return this.#accept(header);
    if (header.type === "close") return this.#close(header);
    if (this.isOver) return;
    if (header.type === "reserve") return this.#loan?.reserve(header.count);
    if (header.type === "unreserve") return this.#loan?.unreserve(header.count);
    if (header.type === "run") this.#loan?.noteRun(id, this.#host.instance(id) !== undefined);
    this.#claims.receive(id, header, { contentType, body: Buffer.from(buffer, byteOffset, length) });
  }

  #accept({ connection }: Attached): void {
    const { places } = this.#host.environment;
    if (places) this.#loan = new Loan(places, (header) => this.#write(0n, header));
    this.attempts.connections.add(this.#host);
    this.accepted.resolve(connection);
  }

  /** The parts of a frame travel together, so that no renewal comes between them. */
  #post(bytes: Buffer): void {
    if (this.#unposted.push(bytes) > 1) return;
    queueMicrotask(() => this.#channel.port1.postMessage(Buffer.concat(this.#unposted.splice(0))));
  }

  #track(ending: Promise<unknown>): void {
    const forget = (): boolean => this.#effects.delete(ending);
    this.#effects.add(ending);
    ending.then(forget, forget);
  }

  #stop(): void {
    this.#isStopped = true;
    this.attempts.connections.delete(this.#host);
    this.#host.abandon();
    this.#loan?.close();
  }

  #close(reason: Closed): void {
    this.#stop();
    if (reason.code === "drained") this.attempts.giveUp((owner) => owner === this);
    else this.attempts.expire(this);
    this.attempts.noteDisconnection();
    this.#channel.port1.close();
    this.accepted.resolve(undefined);
    this.closed.resolve(reason);
  }
}

/** Whether the event happens in time. */
function within(ms: number, event: Promise<unknown>): Promise<boolean> {
  return new Promise((resolve) => {
    const clear = after(ms, () => resolve(false));
    void event.then(clear).then(() => resolve(true));
  });
}
