/** The lasting stop, cleanups, and the calls that lose their callers. */

import assert from "node:assert/strict";

import { App, type Attempt, type Context, type RoleFunction, TerminalError, stepCancelled } from "../src/index.js";
import { Answer } from "../src/worker/transport/answer.js";
import { Agent, type Frame, memosOf, only, types } from "./agent.js";
import { test } from "./limit.js";

const LEDGER = { matching: {} };
const STOP = { type: "stop", reason: "stopped" } as const;

function appOf(run: RoleFunction, cancelGrace = 60_000): App {
  return new App("test", { cancelGrace }).role("a", run);
}

async function started(run: RoleFunction, edition: 2 | 3 = 3, cancelGrace?: number): Promise<Agent> {
  const agent = new Agent(appOf(run, cancelGrace));
  await agent.startInEdition(edition);
  return agent;
}

function act(ctx: Context, name: string): Promise<string> {
  return ctx.step(name, () => name, { args: [], retry: { attempts: 2, initial: 0 } });
}

function ignore(): void {
  return undefined;
}

function omissions(frames: readonly Frame[]): string[] {
  return frames.flatMap((frame) => (frame.type === "omitted" ? [frame.name + (frame.error === undefined ? "" : " failed")] : []));
}

test("a role with an old journal takes the current rules at the first checkpoint after its replay", async () => {
  const agent = new Agent(
    appOf(async (ctx) => {
      for (;;) await ctx.checkpoint().then(() => ctx.sleep(1));
    }),
  );
  assert.deepEqual(memosOf(await agent.start({ ledger: { ...LEDGER, matching: { recorded: { answers: 1 } } } })), {});
  assert.deepEqual(memosOf(await agent.send({ type: "fired", request: 1, now: 1 })), { "edition/3": "2" });
});

test("a role whose session is already stopping never starts", async () => {
  const agent = new Agent(appOf((ctx) => act(ctx, "lock")));
  assert.deepEqual(types(await agent.start({ stopping: true, ledger: LEDGER })), ["done"]);
});

for (const type of ["stop", "cancel"] as const) {
  test(`after \`${type}\`, only the branch inside a cleanup makes calls, and the role's end waits for it`, async () => {
    const agent = await started((ctx) =>
      Promise.all([ctx.sleep("1h").finally(() => ctx.cleanup(() => act(ctx, "unlock"))), ctx.sleep("1h").catch(() => act(ctx, "charge"))]),
    );
    const frames = await agent.send({ type });
    assert.deepEqual([only(frames, "step").name, omissions(frames), types(frames).includes("done")], ["unlock", ["charge"], false]);
    assert.deepEqual(types(await agent.step(3)), ["done"]);
  });
}

test("a stop abandons the steps and children outside cleanups, and the role's end waits for them", async () => {
  const agent = new Agent(appOf((ctx) => Promise.all([ctx.call("work"), ctx.cleanup(() => ctx.call("tidy")), act(ctx, "pay")])));
  const calls = (await agent.start({ ledger: LEDGER })).flatMap((frame) => (frame.type === "call" ? [frame.protected] : []));
  assert.deepEqual(calls, [undefined, true]);
  const frames = await agent.send(STOP);
  assert.deepEqual(frames.map((frame) => (frame.type === "abandon" ? frame.key : frame.type)), ["stopped", "0/call/work/1", "0/step/pay/1"]);
  const end = { type: "child", id: "", reason: "", now: 0 } as const;
  assert.deepEqual([await agent.step(3), await agent.send({ ...end, request: 2, status: "completed" })], [[], []]);
  assert.deepEqual(types(await agent.send({ ...end, request: 1, status: "cancelled" })), ["done"]);
});

test("only an abandoned step is told to end", async () => {
  const aborted = new Answer<void>();
  const seen: Record<string, boolean[]> = {};
  const watch = (name: string) => async ({ signal }: Attempt) => {
    signal.addEventListener("abort", () => aborted.resolve());
    await aborted.promise;
    seen[name] = [stepCancelled(), signal.aborted];
  };
  const agent = await started((ctx) => Promise.all([ctx.cleanup(() => ctx.step("tidy", watch("tidy"))), ctx.step("work", watch("work"))]), 3, 1);
  await agent.send({ type: "run", request: 1 }, { type: "run", request: 2 }, { type: "stopping", instance: 1 }, STOP);
  await aborted.promise;
  await agent.send();
  assert.deepEqual(seen, { tidy: [false, false], work: [true, true] });
});

test("a loop that never yields is ended, but not before its role's cleanup", async () => {
  const agent = await started(async (ctx) => {
    void ctx.cleanup(() => act(ctx, "unlock"));
    for (;;) await ctx.sleep("1h").then(ignore, () => act(ctx, "charge").catch(ignore));
  });
  const frames = await agent.send(STOP);
  assert.deepEqual([omissions(frames), types(frames).includes("done")], [["charge", "cleanup failed"], false]);
  assert.deepEqual(types(await agent.step(1)), ["done"]);
});

test("a large fan-out reaches its cleanup", async () => {
  const agent = await started(async (ctx) => {
    await ctx.sleep("1h").catch(ignore);
    await Promise.allSettled(Array.from({ length: 3000 }, () => act(ctx, "mail")));
    await ctx.cleanup(() => act(ctx, "unlock"));
  });
  const frames = await agent.send(STOP);
  assert.deepEqual([omissions(frames), only(frames, "step").name], [["mail"], "unlock"]);
});

test("a loop that cleans up in every round is ended too", async () => {
  const agent = await started(async (ctx) => {
    for (;;) await ctx.sleep("1h").catch(() => ctx.cleanup(() => act(ctx, "unlock")));
  });
  let [frames, rounds] = [await agent.send(STOP), 0];
  for (; !types(frames).includes("done"); rounds += 1) frames = await agent.step(only(frames, "step").request);
  assert.equal(rounds, 22);
});

test("an equal call in a cleanup gets an abandoned step's result, or continues a step that never ran", async () => {
  const results: string[] = [];
  const both = (ctx: Context): Promise<string[]> => Promise.all([act(ctx, "one"), act(ctx, "two")]);
  const agent = await started((ctx) => both(ctx).finally(() => ctx.cleanup(async () => results.push(...(await ctx.sleep(1).then(() => both(ctx)))))));
  await agent.send(STOP);
  await agent.step(1);
  await agent.send({ type: "result", request: 2, outcome: "error", order: 0, now: 0 });
  const frames = await agent.send({ type: "fired", request: 3, now: 1 });
  assert.deepEqual([types(frames), only(frames, "step").key], [["rejoin", "rejoin", "step"], "0/step/two/1/2"]);
  await agent.step(4);
  assert.deepEqual(results, ["one", "two"]);
});

test("a cleanup does not get the result of a step that has returned because of the stop", async () => {
  const results: string[] = [];
  const copy = (ctx: Context): Promise<string> => ctx.step("copy", () => (stepCancelled() ? "partial" : "whole"), { args: [] });
  const agent = await started((ctx) => copy(ctx).finally(() => ctx.cleanup(async () => results.push(await ctx.sleep(1).then(() => copy(ctx))))));
  await agent.send(STOP);
  await agent.step(1);
  assert.deepEqual(types(await agent.send({ type: "fired", request: 2, now: 1 })), ["step"]);
  await agent.step(3);
  assert.deepEqual(results, ["whole"]);
});

test("a cleanup whose failure `Promise.all` swallows is listed under its step", async () => {
  const jam = (): Promise<never> => Promise.reject(new TerminalError("jammed"));
  const agent = await started((ctx) => Promise.all([ctx.sleep("1h"), ctx.cleanup(() => ctx.step("unlock", jam))]));
  await agent.send(STOP);
  const frames = await agent.step(2);
  assert.deepEqual([omissions(frames), only(frames, "done").error], [["unlock failed"], undefined]);
});

test("the calls that a role's own error leaves behind have lost no race", async () => {
  const refuse = (): Promise<never> => Promise.reject(new TerminalError("refused"));
  const agent = await started((ctx) => Promise.all([act(ctx, "book"), act(ctx, "mail"), act(ctx, "check").then(refuse)]));
  await agent.step(2);
  const { key, interrupted } = only(await agent.step(3), "abandon");
  assert.deepEqual([key, interrupted], ["0/step/book/1", true]);
});

test("a role's own error loses no result that it has awaited beside a background step", async () => {
  const agent = await started(async (ctx) => {
    await Promise.all([act(ctx, "seat"), act(ctx, "room")]);
    void act(ctx, "audit");
    await act(ctx, "check");
    await act(ctx, "mail");
    throw new TerminalError("refused");
  });
  for (const request of [1, 2, 4]) await agent.step(request);
  const { key, interrupted } = only(await agent.step(5), "abandon");
  assert.deepEqual([key, interrupted], ["0/step/audit/1", undefined]);
});

for (const [edition, graceMs] of [[2, undefined], [3, 60_000]] as const) {
  test(`in a journal of edition ${edition}, the loser of a race is abandoned when its role returns`, async () => {
    const agent = await started((ctx) => Promise.race([act(ctx, "book"), ctx.sleep(1)]), edition);
    const { key, attempt, grace_ms, interrupted } = only(await agent.send({ type: "fired", request: 2, now: 1 }), "abandon");
    assert.deepEqual([key, attempt, grace_ms, interrupted], ["0/step/book/1", 1, graceMs, undefined]);
    assert.deepEqual(types(await agent.step(1)), ["done"]);
  });

  test(`in a journal of edition ${edition}, a compensation gets ${edition === 3 ? "the recorded" : "no"} arguments`, async () => {
    const given: unknown[] = [];
    const agent = await started(async (ctx) => {
      const order = { total: 100 };
      await ctx.step("pay", () => 7, { args: [order], compensate: (result, _attempt, ...args) => given.push(result, ...args) });
      order.total = 40;
      throw new TerminalError("refused");
    }, edition);
    await agent.step(1);
    await agent.send({ type: "cancel" });
    await agent.step(2);
    assert.deepEqual(given, edition === 3 ? [7, { total: 100 }] : [7]);
  });
}

test("a wait beside one that has lost a race gets a warning with its line, and concurrent waits get none", async () => {
  const agent = new Agent(
    appOf(async (ctx) => {
      for (;;) await Promise.race([ctx.sleep(1), ctx.signal("approve"), ctx.signal("approve")]);
    }, 2),
  );
  assert.ok(!types(await agent.start({ ledger: LEDGER })).includes("log"));
  const [warning] = (await agent.send({ type: "fired", request: 1, now: 1 })).filter((frame) => frame.type === "log");
  assert.match(JSON.stringify(warning), /stops\.test\.js:\d+:\d+: an older wait for the signal `approve`/);
});
