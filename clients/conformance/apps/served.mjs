/** A program that serves its own workflow: `node served.mjs run|runs|OPTIONS`. Its steps leave files in the working directory. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { appendFileSync, existsSync } from "node:fs";
import { basename } from "node:path";
import { setTimeout } from "node:timers/promises";

import { App } from "rekindle";

const app = new App(basename(process.cwd()));
const note = (/** @type {string} */ text) => appendFileSync("effects", `${text}\n`);

/**
 * Waits for the file `finish`.
 * @param {AbortSignal} signal
 * @param {unknown} blockMs How long it first blocks the event loop.
 */
async function hold(signal, blockMs) {
  signal.addEventListener("abort", () => note("aborted"));
  note("held");
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, Number(blockMs ?? 0));
  while (!existsSync("finish")) await setTimeout(10, undefined, { signal });
}

const order = app.workflow("order", async (ctx, blockMs) => {
  await ctx.step("reserve", () => note("reserved"), { idempotent: true });
  await ctx.step("hold", ({ signal }) => hold(signal, blockMs), { idempotent: true });
  return ctx.step("sign", () => ctx.loaded, { idempotent: true });
});

async function main() {
  const [options = ""] = process.argv.slice(2);
  if (options === "run") return console.log(await app.run(order, 0, { id: "order-1", state: "embedded" }));
  if (options === "runs") return console.log(...(await Promise.all([..."abcd"].map((state) => app.run(order, 0, { state })))));
  const { log } = console;
  const client = await app.serve(JSON.parse(options));
  assert.deepEqual([console.log, process.listenerCount("SIGTERM"), process.listenerCount("SIGINT")], [log, 0, 0]);
  console.log("serving");
  await once(process.stdin.resume(), "end");
  await client.close();
  assert.equal(process.listenerCount("unhandledRejection"), 0);
}

void main();
