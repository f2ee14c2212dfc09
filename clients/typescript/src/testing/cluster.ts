/**
 * The pipe to the `rekindle` binary, which runs a real state machine and agent core in virtual time.
 *
 * `crates/local/src/simulated/messages.rs` defines the frames of instance 0. All others are those of worker protocol 2.
 */

import { Binary } from "../binary.js";
import type { Payload } from "../codecs/envelope.js";
import { Answer } from "../worker/transport/answer.js";
import { frameWriter, readFrames } from "../worker/transport/connection.js";
import type { ToWorker } from "../worker/transport/frames.js";

export type Notice =
  | { type: "launched"; instance: number; app: string }
  | { type: "sent"; session: string; from: string; to: string; label: string }
  | { type: "output" | "stream"; session: string; role: string }
  | { type: "retracted"; session: string; role: string; outputs: number }
  | { type: "published" | "replied"; session: string }
  | { type: "recovered"; session: string; cause: string }
  | { type: "paused"; session: string; reason: string }
  | { type: "finished"; status: string; reason: string; orphaned: string[]; labels: Record<string, string> }
  | { type: "expected"; roles: [string, string][] }
  | { type: "refused"; message: string }
  | { type: "stopping"; instance: number }
  | { type: "undo"; id: number; after_ms?: number; execution: string }
  | { type: "synced"; next: number | null };

export interface Frame<Header> {
  readonly id: bigint;
  readonly header: Header;
  readonly payload: Payload;
}

/** One process, which serves one run after another. */
export class Cluster {
  /** When something happens without a frame from a role, as of the last `sync`. */
  nextMs = Infinity;
  readonly #binary = new Binary("stand-in", "cluster");
  readonly send = frameWriter<object>(this.#binary.child.stdin);
  readonly #frames: Frame<Notice | ToWorker>[] = [];
  #synced = new Answer<void>();
  #failure: Error | undefined;

  constructor() {
    void this.#binary.ended.then((error) => this.#synced.reject((this.#failure = error)));
    readFrames<Notice | ToWorker>(this.#binary.child.stdout, (id, header, payload) => {
      if (header.type !== "synced") return void this.#frames.push({ id, header, payload });
      this.nextMs = header.next ?? Infinity;
      this.#synced.resolve();
    });
  }

  /** Queues a frame for the cluster itself. */
  request(type: string, fields: object = {}, payload?: Payload): void {
    this.send(0n, { type, content_type: "", ...fields }, payload);
  }

  /** Returns everything that follows from the queued frames without time passing. */
  async sync(): Promise<Frame<Notice | ToWorker>[]> {
    if (this.#failure !== undefined) throw this.#failure;
    this.#synced = new Answer();
    this.request("sync");
    await this.#synced.promise;
    return this.#frames.splice(0);
  }

  close(): Promise<void> {
    return this.#binary.stop();
  }
}
