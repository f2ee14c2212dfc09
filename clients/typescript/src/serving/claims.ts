/** Reports the running and finished steps of a reconnected worker to the agent that asks for them. */

import { NO_VALUE, type Payload } from "../codecs/envelope.js";
import type { Host } from "../worker/host.js";
import type { RunFrame, ToWorker } from "../worker/transport/frames.js";
import { Grant, type Owner, type Send } from "../worker/transport/grant.js";
import type { AttemptTable, Entry } from "./attempts.js";

type Reclaim = { type: "reclaim"; instance: number; attempts: { grant: string; request: number; streamed?: number }[] };
export type ClaimFrame = Reclaim | { type: "recorded"; grants: string[] };

/** Stands before the connection's host. An instance that `reclaim` names has no role: it only carries attempts. */
export class Claims {
  readonly #claimed = new Map<bigint, Entry[]>();

  constructor(
    private readonly table: AttemptTable,
    private readonly host: Host,
    private readonly owner: Owner,
  ) {}

  /** Enters the grant of a `run` frame into the table. Returns nothing if the attempt must not start. */
  begin(id: bigint, run: RunFrame): Grant | undefined {
    const instance = this.host.instance(id);
    if (instance === undefined || run.grant === undefined || this.owner.isOver) return undefined;
    const grant = new Grant(run, this.owner, instance.link.write.bind(instance.link));
    const { session, role } = instance.start;
    this.table.add(run.grant, { grant, role: { session, role }, instance });
    return grant;
  }

  receive(id: bigint, header: ToWorker | ClaimFrame, payload: Payload): void {
    if (header.type === "recorded") {
      for (const grant of header.grants) this.table.entries.delete(grant);
    } else if (header.type === "reclaim") {
      this.#reclaim(header);
    } else if (header.type === "stopping" && this.#claimed.has(BigInt(header.instance))) {
      for (const { instance } of this.#owned(BigInt(header.instance))) instance?.activity.noteStopping();
    } else if (header.type === "abort" && this.#claimed.has(id)) {
      this.#abort(id, header);
    } else {
      if (header.type === "start") this.table.noteStart(header);
      this.host.receive(id, header, payload);
    }
  }

  #reclaim({ instance, attempts }: Reclaim): void {
    const id = BigInt(instance);
    const claimed = this.#claimed.get(id) ?? [];
    this.#claimed.set(id, claimed);
    const send: Send = (header, payload) => this.host.write(id, header, payload);
    for (const { grant, request, streamed = 0 } of attempts) {
      const entry = this.table.entries.get(grant);
      if (entry === undefined) {
        send({ type: "unfinished", request, started: !this.table.isComplete });
        continue;
      }
      // Its own connection may still look alive.
      entry.instance?.park();
      claimed.push(entry);
      this.host.environment.track?.(entry.grant.released.promise);
      entry.grant.reclaim(this.owner, send, streamed);
    }
  }

  #owned(id: bigint): Entry[] {
    return (this.#claimed.get(id) ?? []).filter(({ grant }) => grant.owner === this.owner);
  }

  #abort(id: bigint, header: ToWorker & { type: "abort" }): void {
    const entries = this.#owned(id);
    this.#claimed.delete(id);
    for (const { grant } of entries) grant.noteAbort();
    const running = entries.filter(({ grant }) => !grant.released.done);
    const open = running.filter(({ grant }) => !grant.concluded.done);
    for (const instance of new Set(open.map((entry) => entry.instance))) instance?.receive(header, NO_VALUE);
    if (running.length > 0) {
      this.host.write(id, { type: "straggling", requests: running.map(({ grant }) => grant.request) });
      void released(running).then(() => this.host.write(id, { type: "straggling", requests: [] }));
    }
    void released(header.abandoned ? [] : open).then(() => this.host.write(id, { type: "aborted" }));
  }
}

function released(entries: Entry[]): Promise<unknown> {
  return Promise.all(entries.map(({ grant }) => grant.released.promise));
}
