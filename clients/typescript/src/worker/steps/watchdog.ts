/** Starts a thread that notices when the worker's event loop is blocked, and logs the blocking code. This file is also its program. */

import { writeSync } from "node:fs";
import { Session, url } from "node:inspector";
import { Worker, isMainThread, workerData } from "node:worker_threads";

import { scope } from "./scope.js";

const BEAT_INTERVAL_MS = 250;
const STALL_BEATS = 4;
const LINE_BYTES = 3500;
const REPORTER = "rekindle.watchdog";

/** The indices of `shared`. */
const [BEATS, REPORTED, INSTANCE] = [0, 1, 2];
const isWatcher = !isMainThread && require.main === module;
const shared = isWatcher ? (workerData as BigInt64Array) : new BigInt64Array(new SharedArrayBuffer(24));

export function startWatchdog(): void {
  setInterval(() => Atomics.add(shared, BEATS, 1n), BEAT_INTERVAL_MS).unref();
  Object.defineProperty(globalThis, Symbol.for(REPORTER), { value: reportStack });
  const thread = new Worker(__filename, { workerData: shared, execArgv: [], env: {} });
  thread.on("error", (error) => console.error(`warning: a blocked event loop will have no stack: ${error.message}`));
  thread.unref();
}

/** Runs the synchronous part of an instance's step, so that a call into native code can be attributed to it. */
export function onBehalfOf<T>(instance: bigint, call: () => T): T {
  Atomics.store(shared, INSTANCE, instance);
  try {
    return call();
  } finally {
    Atomics.store(shared, INSTANCE, 0n);
  }
}

/** Runs in the main thread, on top of the code that blocks it. */
function reportStack(): void {
  // A debugger may have stopped the process.
  if (url() !== undefined) return void Atomics.store(shared, REPORTED, 1n);
  const frames = (new Error().stack ?? "").split("\n").slice(3);
  if (frames.length === 0) return;
  Atomics.store(shared, REPORTED, 1n);
  report(scope.getStore()?.instance.link.id, frames);
}

function report(instance: bigint | undefined, frames: string[]): void {
  const line = (): string =>
    `rekindle-stall ${JSON.stringify({ instance: instance ? Number(instance) : undefined, stack: frames.join("\n") })}\n`;
  while (Buffer.byteLength(line()) > LINE_BYTES) frames.pop();
  try {
    writeSync(2, line());
  } catch {
    // Standard error is full or closed.
    return;
  }
}

function watch(): void {
  let [beats, missed] = [-1n, 0];
  let session: Session | undefined;
  setInterval(() => {
    const current = Atomics.load(shared, BEATS);
    [beats, missed] = [current, current === beats ? missed + 1 : 0];
    if (missed === STALL_BEATS) {
      Atomics.store(shared, REPORTED, 0n);
      session = new Session();
      (session as Session & { connectToMainThread(): void }).connectToMainThread();
      // The inspector interrupts JavaScript, but must wait for native code to return.
      session.post("Runtime.evaluate", { expression: `globalThis[Symbol.for("${REPORTER}")]()` });
    } else if (missed === STALL_BEATS + 2 && Atomics.load(shared, REPORTED) === 0n) {
      report(Atomics.load(shared, INSTANCE), ["    in a synchronous native call, such as execSync or readFileSync"]);
    } else if (missed === 0) {
      session?.disconnect();
      session = undefined;
    }
  }, BEAT_INTERVAL_MS);
}

if (isWatcher) watch();
