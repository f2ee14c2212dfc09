import { Worker } from "node:worker_threads";

import { monotonicMs } from "./lease.js";
import type { Dial } from "./sockets.js";

const HEARTBEAT_INTERVAL_MS = 1000;

/** The main thread's handle of the thread in `sockets.ts`. If that dies, its ports close, and the next dial replaces it. */
export class SocketThread {
  readonly #heartbeat = new BigInt64Array(new SharedArrayBuffer(8)).fill(BigInt(monotonicMs()));
  #thread: Worker | undefined = this.#start();
  readonly #timer = setInterval(() => Atomics.store(this.#heartbeat, 0, BigInt(monotonicMs())), HEARTBEAT_INTERVAL_MS);

  dial(dial: Dial): void {
    (this.#thread ??= this.#start()).postMessage(dial, [dial.port]);
  }

  async stop(): Promise<void> {
    clearInterval(this.#timer);
    await this.#thread?.terminate();
  }

  #start(): Worker {
    return new Worker(require.resolve("./sockets.js"), { workerData: this.#heartbeat, execArgv: [], env: {} })
      .on("error", (error) => process.emitWarning(error))
      .on("exit", () => (this.#thread = undefined));
  }
}
