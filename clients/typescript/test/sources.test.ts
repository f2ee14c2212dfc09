/** The clocks and random values of the standard library in a role. */

import assert from "node:assert/strict";
import { randomBytes, randomUUID, webcrypto } from "node:crypto";

import type { RoleFunction, RoleOptions } from "../src/index.js";
import { unixMs } from "../src/real-time.js";
import { textOf } from "../src/source/text.js";
import { Landmarks } from "../src/worker/matching/landmarks.js";
import { Prelude } from "../src/worker/replay/prelude.js";
import type { Start } from "../src/worker/transport/frames.js";
import { Agent, type Frame, appOf, memosOf, only, resultOf } from "./agent.js";
import { test } from "./limit.js";

const HOUR_MS = 3_600_000;
const FORMATTER = new Intl.DateTimeFormat("en", { second: "numeric", fractionalSecondDigits: 3 });
const SOURCES: Record<string, () => unknown> = {
  "Date.now": () => Date.now(),
  "new Date": () => new Date().getTime(),
  "a subclass of Date": () => new (class extends Date {})().getTime(),
  "performance.now": () => performance.now(),
  "process.hrtime": () => [process.hrtime(), String(process.hrtime.bigint())],
  "Intl.DateTimeFormat": () => [FORMATTER.format(), FORMATTER.formatToParts()],
  "Math.random": () => Math.random(),
  randomUUID: () => randomUUID(),
  "webcrypto.randomUUID": () => webcrypto.randomUUID(),
};

/** Each `play` is an instance that repeats the timers of the earlier ones. The logical time is an hour old. */
class Session {
  memos: Record<string, string> = {};
  readonly checkpoints: { answers: number; frame: Frame }[] = [];
  readonly drawn: number[] = [];
  readonly began = unixMs() - HOUR_MS;
  #answers = 0;

  constructor(
    private readonly run: RoleFunction,
    private readonly options?: RoleOptions,
  ) {}

  async play(checkpoint?: number, ledger: Partial<Start["ledger"]> = {}): Promise<unknown> {
    const agent = new Agent(appOf(this.run, this.options));
    const restored = this.checkpoints[checkpoint ?? -1];
    let answers = restored?.answers ?? 0;
    if (restored !== undefined) await agent.send({ type: "restore", payload: restored.frame.payload });
    const recorded = this.#answers > 0 ? { answers: this.#answers - answers, peer: "", sends: 0, outputs: 0, keys: [] } : undefined;
    const matching = { memos: this.memos, recorded };
    let frames = await agent.start({ now: this.began + answers, ledger: { ...ledger, matching } });
    for (;;) {
      this.memos = { ...memosOf(frames), ...this.memos };
      for (const frame of frames) {
        if (frame.type === "checkpoint") this.checkpoints.push({ answers, frame });
        if (frame.type === "drawn") this.drawn.push(frame.number);
      }
      if (!frames.some(({ type }) => type === "sleep")) return resultOf(frames);
      this.#answers = Math.max(this.#answers, (answers += 1));
      frames = await agent.send({ type: "fired", request: only(frames, "sleep").request, now: this.began + answers });
    }
  }
}

function waitRealMs(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

for (const [name, read] of Object.entries(SOURCES)) {
  test(`a replay gets the values of the first run from ${name}`, async () => {
    const session = new Session(async (ctx) => {
      const before = read();
      await ctx.sleep(1);
      waitRealMs(3);
      const after = read();
      await ctx.sleep(1);
      return [before, after];
    });
    const first = (await session.play()) as unknown[];
    assert.notDeepEqual(first[0], first[1]);
    assert.deepEqual(await session.play(), first);
  });
}

test("the first run gets the real time, and a journal without records the logical time", async () => {
  const earliest = unixMs();
  const session = new Session(async (ctx) => {
    const now = Date.now();
    await ctx.sleep(1);
    return now;
  });
  assert.ok(((await session.play()) as number) >= earliest);
  session.memos = {};
  assert.equal(await session.play(), session.began);
});

test("many readings take few records, and repeat", async () => {
  const session = new Session(async (ctx) => {
    const readings = Array.from({ length: 3000 }, () => performance.now());
    await ctx.sleep(1);
    return readings;
  });
  const first = await session.play();
  assert.ok(Object.keys(session.memos).length < 1000);
  assert.deepEqual(await session.play(), first);
});

for (const shape of ["head", "tail"]) {
  test(`a role that is restored at the ${shape} of its loop repeats its values`, async () => {
    const run: RoleFunction = async (ctx) => {
      const early = [Date.now(), performance.now(), randomUUID(), ctx.uuid(), [1, 2].map(() => Math.random())];
      const seen = (ctx.restored as unknown[] | undefined) ?? [];
      while (seen.length < 4) {
        if (shape === "head") await ctx.checkpoint(seen);
        Array.from({ length: 70 }, () => Math.random());
        const drawn = [performance.now(), ctx.uuid(), randomUUID(), Date.now(), Math.random()];
        await ctx.sleep(1);
        seen.push([drawn, performance.now(), randomUUID()]);
        if (shape === "tail") await ctx.checkpoint(seen);
      }
      await ctx.sleep(1);
      return [early, seen];
    };
    const session = new Session(run, { checkpointEvery: 1 });
    const first = await session.play();
    const { length } = session.checkpoints;
    assert.ok(length >= 3);
    for (let checkpoint = 0; checkpoint < length; checkpoint++) assert.deepEqual(await session.play(checkpoint), first);
  });
}

test("a draw above the loop differs from those within it after a checkpoint without any", async () => {
  let draws = false;
  const run: RoleFunction = async (ctx) => {
    const early = draws && randomUUID();
    await ctx.checkpoint(true);
    const later = draws && randomUUID();
    await ctx.sleep(1);
    return [early, later];
  };
  const session = new Session(run, { checkpointEvery: 1 });
  await session.play();
  draws = true;
  assert.equal(new Set((await session.play(0)) as string[]).size, 2);
});

test("a rollback renews the draws past its line, and draws leave the values of ctx.uuid alone", async () => {
  let draws = true;
  const session = new Session(async (ctx) => {
    const before = [draws && randomUUID(), ctx.uuid()];
    await ctx.sleep(1);
    return [...before, draws && randomUUID(), draws && Math.random()];
  });
  const first = (await session.play()) as unknown[];
  const renewed = (await session.play(undefined, { uuids: { renewals: [[session.drawn.at(-1) ?? 0, "2"]] } })) as unknown[];
  assert.deepEqual(first.map((value, at) => value === renewed[at]), [true, true, false, false]);
  draws = false;
  assert.equal(((await session.play()) as unknown[])[1], first[1]);
});

test("steps, secrets and nondeterministic roles get the real sources", async () => {
  const stepping = (): Promise<Frame[]> => {
    const agent = new Agent(appOf((ctx) => ctx.step("draw", () => randomUUID())));
    return agent.start({ ledger: { matching: {} } }).then(() => agent.step(1));
  };
  assert.notEqual(resultOf(await stepping()), resultOf(await stepping()));
  const secret = new Session(async () => randomBytes(16).toString("hex"));
  assert.notEqual(await secret.play(), await secret.play());
  const chosen = new Session(async () => randomUUID());
  assert.notEqual(await chosen.play(undefined, { nondeterministic: true }), await chosen.play(undefined, { nondeterministic: true }));
});

test("a replay does not wait for the hour by which a shared limiter is ahead of it", async () => {
  let nextSlot = 0;
  let passed = (): void => undefined;
  const run: RoleFunction = async (ctx) => {
    while (nextSlot > Date.now()) await new Promise((resolve) => setTimeout(resolve, nextSlot - Date.now()));
    passed();
    await ctx.sleep(1);
  };
  nextSlot = unixMs();
  const matching = { recorded: { answers: 1, peer: "", sends: 0, outputs: 0, keys: [] } };
  const hasPassed = new Promise<void>((resolve) => (passed = resolve));
  await new Agent(appOf(run)).start({ now: nextSlot - HOUR_MS, ledger: { matching } });
  await hasPassed;
});

test("a replaced function keeps the text that identifies it as a step", () => {
  assert.equal(textOf(Date.now), "function now() { [native code] }");
});

test("a signal of AbortSignal.timeout that has expired in the first run has expired in the replay, and no other has", async () => {
  const session = new Session(async (ctx) => {
    const [short, long] = [AbortSignal.timeout(20), AbortSignal.timeout(HOUR_MS)];
    const either = (AbortSignal as unknown as { any(signals: AbortSignal[]): AbortSignal }).any([long, short]);
    await ctx.sleep(1);
    if (isFirstRun) waitRealMs(30);
    const seen = [short.aborted, either.aborted, long.aborted];
    await ctx.sleep(1);
    return seen;
  });
  let isFirstRun = true;
  assert.deepEqual(await session.play(), [true, true, false]);
  isFirstRun = false;
  assert.deepEqual(await session.play(), [true, true, false]);
});

test("a durable timer ends a wait that has a signal of AbortSignal.timeout", async () => {
  const run: RoleFunction = (ctx) => ctx.signal("paid", { signal: AbortSignal.timeout(HOUR_MS) }).catch((error: Error) => error.name);
  const agent = new Agent(appOf(run));
  const earliest = unixMs();
  const { request, at } = only(await agent.start({ now: earliest }), "sleep");
  assert.ok(Number(at) >= earliest + HOUR_MS);
  only(await agent.send({ type: "fired", request, now: Number(at) }), "withdraw");
  assert.equal(resultOf(await agent.send({ type: "fired", request: 1, now: Number(at) })), "TimeoutError");
});

test("a replay repeats the predictions of a first run although it finds few records", async () => {
  const session = new Session(async (ctx) => {
    Array.from({ length: 3000 }, () => performance.now());
    await ctx.sleep(1);
    return Date.now();
  });
  await session.play();
  // The agent deletes the records before a checkpoint.
  session.memos = Object.fromEntries(Object.entries(session.memos).filter(([key]) => !key.startsWith("clock/")));
  assert.equal(await session.play(), session.began + 1);
});

test("a restored role gets no first-round value of a site that overlaps one in its loop", () => {
  const first = new Prelude(new Landmarks(), () => undefined);
  for (const site of ["wall 1 ", "wall 1 2 ", "wall 3 "]) first.note(site, site);
  first.endRound();
  first.note("wall 1 2 ", "later");
  const restored = new Prelude(new Landmarks(), () => undefined);
  restored.restore(first.values);
  assert.deepEqual(["wall 1 ", "wall 1 2 ", "wall 3 "].map((site) => restored.repeat(site)), [undefined, undefined, "wall 3 "]);
});
