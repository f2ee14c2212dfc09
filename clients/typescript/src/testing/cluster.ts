/**
 * Starts the `rekindle` binary for a test, and exchanges frames with it. It runs a real state machine and agent core in virtual time.
 *
 * `frontends/local/src/search/messages.rs` defines the frames of instance 0. All others are those of worker protocol 2.
 */

import { Binary } from "../binary.js";
import type { Payload } from "../codecs/envelope.js";
import { Answer } from "../worker/transport/answer.js";
import { frameWriter, readFrames } from "../worker/transport/connection.js";
import type { ToWorker } from "../worker/transport/frames.js";
import type { Outcome } from "./options.js";

export type Directive =
  | { type: "begin" | "end" | "progress" | "report" }
  | { type: "launched"; instance: number; app: string; workflow?: string; role: string }
  | { type: "save" | "crash"; instance: number }
  | { type: "poll"; instances: number[]; wait_ms: number }
  | { type: "received"; role: string; sender: string; label: string }
  | { type: "compute"; role: string; label: string }
  | ({ type: "outcome"; point: string | null; orphaned_steps: string[]; choices?: Outcome["choices"] } & Pick<Outcome, "status" | "reason">)
  | { type: "value"; kind: "result" | "output" | "stream" | "published" | "reply"; role: string };

export interface Fault {
  code: string;
  message: string;
  reason: string;
  /** The role whose error is the cause. */
  culprit: string | null;
  in_first_run: boolean;
}

/** The body of `report`. */
export interface Findings {
  error: Fault | null;
  elapsed_ms: number;
  events: [role: string, events: string[]][];
  messages: [string, string, string][];
  labels: Record<string, string>;
  orphaned_steps: string[];
  crashes: number;
  inconclusive: number;
  crash_orphans: [crash: string, steps: string[]][];
  untaken_branches: string[];
  /** Missing if the binary cannot play roles. */
  unexplored?: string[];
}

const BATCH_ENDS = new Set(["begin", "poll", "compute", "end", "report"]);

export interface Frame<Header> {
  readonly id: bigint;
  readonly header: Header;
  readonly payload: Payload;
}

/** One process, which directs all runs of a test. */
export class Cluster {
  readonly #binary = new Binary(["stand-in", "search"]);
  readonly send = frameWriter<object>(this.#binary.child.stdin);
  readonly #batches: Frame<Directive | ToWorker>[][] = [];
  #arrival = new Answer<void>();
  #failure: Error | undefined;

  constructor() {
    void this.#binary.ended.then((error) => {
      this.#failure = error;
      this.#arrival.resolve();
    });
    const frames: Frame<Directive | ToWorker>[] = [];
    readFrames<Directive | ToWorker>(this.#binary.child.stdout, (id, header, payload) => {
      frames.push({ id, header, payload });
      if (!BATCH_ENDS.has(header.type)) return;
      this.#batches.push(frames.splice(0));
      this.#arrival.resolve();
    });
  }

  /** Queues a frame for the search itself. */
  request(type: string, fields: object = {}, payload?: Payload): void {
    this.send(0n, { type, ...fields }, payload);
  }

  /** Returns the binary's frames, up to the next one that begins a run, needs an answer, or ends a run or the test. */
  async read(): Promise<Frame<Directive | ToWorker>[]> {
    for (;;) {
      const batch = this.#batches.shift();
      if (batch !== undefined) return batch;
      if (this.#failure !== undefined) throw this.#failure;
      this.#arrival = new Answer();
      await this.#arrival.promise;
    }
  }

  close(): Promise<void> {
    return this.#binary.stop();
  }
}
