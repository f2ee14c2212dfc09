/** Faults that would repeat an effect, or make a replay differ silently. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { stat } from "node:fs/promises";
import { join } from "node:path";
import { setImmediate } from "node:timers/promises";

import { decode } from "../src/codecs/plain.js";
import { milliseconds } from "../src/durations.js";
import { App, type Context, NotExecuted, type RoleFunction, type StepOptions } from "../src/index.js";
import { Agent, type Frame, appOf, message, only, resultOf, types } from "./agent.js";
import { test } from "./limit.js";

function confirm(agent: Agent, frames: Frame[]): Promise<Frame[]> {
  const { request, outcome, payload } = only(frames, "complete");
  return agent.send({ type: "result", request, outcome, order: request, now: 0, payload });
}

/** Collects frames until one has this type. */
async function until(agent: Agent, type: string, frames: Frame[] = []): Promise<Frame[]> {
  while (!types(frames).includes(type)) frames.push(...(await agent.send()));
  return frames;
}

const calls: string[] = [];

test("a lookup that fails is asked again, also after a replay, until it reports that nothing happened", async () => {
  calls.length = 0;
  const app = appOf((ctx) =>
    ctx.step("charge", () => void calls.push("charge"), {
      retry: { initial: 0 },
      unknown: () => Promise.reject(calls.push("lookup") < 3 ? new Error("outage") : new NotExecuted()),
    }),
  );
  const [first, second] = [new Agent(app), new Agent(app)];
  await first.start();
  const failed = await first.send({ type: "run", request: 1, unknown: true, lookup: true });
  assert.equal(only(failed, "complete").failure?.lookup, "failed");
  await second.start();
  await confirm(second, failed);
  await confirm(second, await second.send({ type: "run", request: 2, lookup: true }));
  assert.deepEqual(types(await confirm(second, await second.send({ type: "run", request: 3, lookup: true }))), ["done"]);
  assert.deepEqual(calls, ["lookup", "lookup", "lookup", "charge"]);
});

/** Starts a step that ignores its signal, and waits for its timeout. */
async function overrun(options: StepOptions<string>, cancelGrace: number) {
  let finish = (_: string): void => undefined;
  let signal: AbortSignal | undefined;
  const book = (attempt: { signal: AbortSignal }): Promise<string> => {
    signal = attempt.signal;
    return new Promise((resolve) => (finish = resolve));
  };
  const role = (ctx: Context): Promise<unknown> =>
    ctx.step("book", book, { timeout: 1, ...options }).catch((error: Error) => ctx.output(error.name).then(() => ctx.receive()));
  const agent = new Agent(new App("test", { cancelGrace }).role("a", role));
  await agent.start();
  const frames = await agent.send({ type: "run", request: 1 });
  while (!signal?.aborted) await setImmediate();
  frames.push(...(await agent.send()));
  return { agent, frames, finish };
}

test("a retry waits for the attempt that timed out, and takes its success", async () => {
  const { agent, frames, finish } = await overrun({ retry: 2 }, 3_600_000);
  assert.deepEqual(frames, []);
  finish("booked");
  assert.equal(resultOf(await confirm(agent, await agent.send())), "booked");
});

/** Asks for the compensation of the late success among these frames, and waits for it. */
async function undoLate(agent: Agent, frames: Frame[]): Promise<void> {
  await until(agent, "undid", await agent.send({ type: "undo", id: only(frames, "late").id, after_ms: 0, execution: "" }));
}

test("a success after the step has timed out is compensated", async () => {
  calls.length = 0;
  const { agent, frames, finish } = await overrun({ compensate: (it) => calls.push(`undo ${it}`) }, 1);
  const output = only(await confirm(agent, await until(agent, "complete", frames)), "output");
  assert.equal(decode(output.payload), "StepTimeout");
  finish("booked");
  const reported = await agent.send();
  assert.match(only(reported, "log").text, /has succeeded$/);
  assert.equal(only(reported, "late").key, "0/step/book/1");
  await undoLate(agent, reported);
  assert.deepEqual(calls, ["undo booked"]);
});

test("a success whose report crosses the end of its round is compensated", async () => {
  calls.length = 0;
  const compensate = (booking: string): number => calls.push(`undo ${booking}`);
  const agent = new Agent(appOf((ctx) => ctx.step("book", () => "booked", { compensate })));
  await agent.start();
  assert.equal(only(await agent.send({ type: "run", request: 1 }), "complete").outcome, "ok");
  await undoLate(agent, await agent.send({ type: "abort", abandoned: true }));
  assert.deepEqual(calls, ["undo booked"]);
});

test("a step that blocks beyond its timeout times out", async () => {
  const block = (): string => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  const agent = new Agent(appOf((ctx) => ctx.step("s", block, { timeout: 1 })));
  await agent.start();
  assert.match(only(await agent.send({ type: "run", request: 1 }), "complete").error ?? "", /^StepTimeout/);
});

test("a step that changes a variable of the role stops the first run and each replay at its line", async () => {
  const app = appOf(async (ctx) => {
    const [chat, settings] = [["question"], { model: "m" }];
    await ctx.step("reads", () => void calls.push(settings.model));
    await ctx.step("answer", () => void chat.push("answer"));
    return chat;
  });
  const [first, second] = [new Agent(app), new Agent(app)];
  await first.start();
  const reads = await first.send({ type: "run", request: 1 });
  assert.deepEqual(types(reads), ["complete"]);
  await confirm(first, reads);
  const answer = await first.send({ type: "run", request: 2 });
  const complaint = /`answer` at faults\.test\.js:\d+:\d+ changed the role's variable `chat`/;
  assert.match(only(await confirm(first, answer), "failed").error, complaint);
  await second.start();
  await confirm(second, reads);
  assert.match(only(await confirm(second, answer), "failed").error, complaint);
});

test("a timer that overtakes a call is recorded, and one that races with nothing is not", async () => {
  const pause = (): Promise<void> => new Promise((resolve) => setTimeout(resolve, 20));
  const races: ((ctx: Context) => Promise<unknown>)[] = [
    (ctx) => Promise.race([ctx.receive("b"), pause()]),
    (ctx) => {
      const controller = new AbortController();
      setTimeout(() => controller.abort(), 20);
      return ctx.receive("b", { signal: controller.signal }).catch(() => undefined);
    },
    pause,
  ];
  for (const race of races) {
    const agent = new Agent(appOf((ctx) => race(ctx).then(() => ctx.output(1))));
    // Real frames arrive as I/O, after which the turn ends before any timer fires, however slow the machine is.
    await stat(__filename);
    const frames = await until(agent, "output", await agent.start());
    if (race === pause) assert.deepEqual(types(frames), ["output", "done"]);
    else assert.match(only(frames, "sleep").key + only(frames, "log").text, /overtook.*overtook.*replay/);
  }
});

/** Checks that a restore from each checkpoint continues as the run did that saved it. */
async function assertRestoresAlike(role: RoleFunction): Promise<void> {
  const run = async (checkpoint?: Frame): Promise<Frame[]> => {
    const agent = new Agent(appOf(role, { checkpointEvery: 1 }));
    if (checkpoint) await agent.send({ type: "restore", payload: checkpoint.payload });
    const frames = await agent.start();
    for (const frame of frames) {
      if (frame.type === "sleep") frames.push(...(await agent.send({ type: "fired", request: frame.request, now: 0 })));
    }
    return frames;
  };
  const trace = (frames: Frame[]): unknown[] =>
    frames.flatMap((it) => (it.type === "sleep" ? [it.key] : it.type === "output" ? [decode(it.payload)] : []));
  const through = await run();
  assert.ok(types(through).includes("checkpoint") && types(through).includes("done"));
  for (const [index, frame] of through.entries()) {
    if (frame.type === "checkpoint") assert.deepEqual(trace(await run(frame)), trace(through.slice(index)));
  }
}

for (let shape = 0; shape < 16; shape++) {
  const [atEnd, hasSetup, skipsRounds, drawsFirst] = [1, 2, 4, 8].map((bit) => (shape & bit) !== 0);
  test(`keys and UUIDs survive a restore: ${JSON.stringify({ atEnd, hasSetup, skipsRounds, drawsFirst })}`, () =>
    assertRestoresAlike(async (ctx) => {
      const draw = (): string => ctx.uuid();
      const guarded = ctx.restored === undefined ? draw() : "";
      if (hasSetup && guarded) await ctx.sleep(1);
      const batch = drawsFirst ? [1, 2].map(draw) : [];
      for (let round = Number(ctx.restored ?? 0); round < 6; round++) {
        if (!atEnd) await ctx.checkpoint(round);
        const id = draw();
        if (!skipsRounds || round % 3 === 1) await ctx.output([batch, id]).then(() => ctx.sleep(1));
        if (atEnd) await ctx.checkpoint(round + 1);
      }
    }));
}

test("a checkpoint without a state does not look like a first start", async () => {
  const role = (state: [unknown?]) => async (ctx: Context) => {
    if (ctx.restored === undefined) await ctx.output("setup");
    await ctx.checkpoint(...state);
    await ctx.receive("b");
  };
  const [first, second] = [1, 2].map(() => new Agent(appOf(role([]), { checkpointEvery: 1 }))) as [Agent, Agent];
  await second.send({ type: "restore", payload: only(await first.start(), "checkpoint").payload });
  assert.deepEqual(types(await second.start()), ["receive"]);
  assert.deepEqual(types(await second.send(message(1, "b"))), ["done"]);
  const explicit = new Agent(appOf(role([undefined]), { checkpointEvery: 1 }));
  assert.deepEqual(types(await explicit.start()), ["output", "receive"]);
});

test("the watchdog reports the stack that blocks the event loop", () => {
  // The loop ends when the line is in the file, however slow the machine is.
  const program = `
    const fs = require("node:fs");
    const { startWatchdog } = require(${JSON.stringify(join(__dirname, "../src/worker/steps/watchdog.js"))});
    function spinning() { startWatchdog(); while (!fs.readFileSync("/dev/stderr", "utf8").includes("spinning")); }
    setTimeout(spinning);`;
  const script = 'file=$(mktemp); "$0" -e "$1" 2>"$file"; cat "$file"; rm "$file"';
  const { stdout } = spawnSync("sh", ["-c", script, process.execPath, program], { timeout: 120_000 });
  assert.match(String(stdout), /^rekindle-stall \{"stack":".*at .*spinning/m);
});

test("durations parse as in the CLI", () => {
  const text = readFileSync(join(__dirname, "../../../conformance/durations.json"), "utf8");
  const { valid, invalid } = JSON.parse(text) as { valid: Record<string, number>; invalid: string[] };
  for (const [duration, ms] of Object.entries(valid)) assert.equal(milliseconds(duration), ms, duration);
  for (const duration of invalid) assert.throws(() => milliseconds(duration), /not a duration|ambiguous/, duration);
});

test("the item of a crashed member goes to another one, and a later dispatch gives that member none", async () => {
  const agent = new Agent(
    appOf(async (ctx) => [...(await ctx.dispatch("w", ["a", "b"])), ...(await ctx.dispatch("w", ["c"]))].map((it) => it.label)),
  );
  const sends = (frames: Frame[]): string[] =>
    frames.flatMap((it) => (it.type === "send" ? [`${it.to} ${String(decode(it.payload) ?? it.label)}`] : []));
  const crash = { label: "crash", ready: true, ended: true };
  const w = { size: 2, pool: { item: "item", stop: "stop" } };
  const ready = async (request: number): Promise<string[]> =>
    sends(await agent.send(message(request, "w[2]", 1, { ready: true })));
  assert.deepEqual(sends(await agent.start({ families: { w } })), ["w[1] a", "w[2] b"]);
  assert.deepEqual(sends(await agent.send(message(1, "w[1]", undefined, crash))), ["w[1] stop"]);
  assert.deepEqual(await ready(2), ["w[2] a"]);
  assert.deepEqual(await ready(3), ["w[2] stop", "w[1] stop", "w[2] c"]);
  assert.deepEqual(resultOf(await agent.send(message(4, "w[2]", undefined, crash))), ["m", "m", "crash"]);
});
