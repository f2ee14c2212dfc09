/** The frames that the ledger needs. The conformance suite covers what the agent does with them. */

import assert from "node:assert/strict";

import { sessionResult } from "../src/client/messages.js";
import type { Decoded } from "../src/client/schema.js";
import { AppStatus } from "../src/client/apps_pb.js";
import { fingerprint } from "../src/codecs/fingerprint.js";
import { type RoleFunction, TerminalError, step } from "../src/index.js";
import { Agent, appOf, only, types } from "./agent.js";
import { test } from "./limit.js";

const LEDGER = { ledger: {}, exposed: true, undo: "describe" } as const;
const THROTTLED = { deterministic: false, checkpointEvery: 1000 };

const echo = step("echo", (value: unknown) => value);

async function callOf(role: RoleFunction) {
  return only(await new Agent(appOf(role)).start(LEDGER), "step").call;
}

test("a fingerprint tells values apart, but not the order of keys", () => {
  const digest = (value: unknown): string => fingerprint(value, new Set()).digest;
  const values = [1, "1", 1n, NaN, null, undefined, [], {}, [[1], 2], [[1, 2]], new Set([1]), [1], Buffer.from("1")];
  assert.equal(new Set(values.map(digest)).size, values.length);
  assert.equal(digest({ a: 1, b: [{ c: 2, d: 3 }] }), digest({ b: [{ d: 3, c: 2 }], a: 1 }));
});

test("a call is opaque if a value cannot be seen or encoded", async () => {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  const hidden: RoleFunction[] = [
    (ctx) => ctx.step("closure", () => 1),
    () => step("local", () => 1)(),
    () => echo(new AbortController()),
    () => echo({ callback: () => 1 }),
    () => echo(cycle),
  ];
  for (const role of hidden) assert.equal((await callOf(role)).opaque, true);
  const visible: RoleFunction[] = [(ctx) => ctx.step("closure", () => 1, { args: [] }), (ctx) => echo([ctx, new Date(0)])];
  for (const role of visible) assert.equal((await callOf(role)).opaque, undefined);
});

test("functions with one name and equal arguments are different requests", async () => {
  const charge = await callOf((ctx) => ctx.step("pay", () => "charge", { args: 5 }));
  const refund = await callOf((ctx) => ctx.step("pay", () => "refund", { args: 5 }));
  assert.equal(charge.digest, refund.digest);
  assert.notEqual(charge.request, refund.request);
});

test("a call lists the tokens that it contains or may hide", async () => {
  const foreign = "0123456789abcdef".repeat(2);
  assert.deepEqual((await callOf(() => echo({ text: `see /api/v1/callbacks/s/${foreign}.` }))).tokens, [foreign]);
  assert.equal((await callOf((ctx) => echo(ctx.callback()))).tokens?.length, 1);
  assert.equal((await callOf((ctx) => ctx.callback() && ctx.step("closure", () => 1))).tokens?.length, 1);
  assert.equal((await callOf((ctx) => ctx.callback() && echo(1))).tokens, undefined);
});

test("the frames carry the keys of the ledger", async () => {
  const role: RoleFunction = (ctx) =>
    Promise.all([ctx.callback(), ctx.sleep(new Date(70)), ctx.step("read", () => 1, { readonly: true })]);
  const frames = await new Agent(appOf(role)).start({ ...LEDGER, now: 20 });
  assert.deepEqual([only(frames, "callback").key, only(frames, "sleep").at, only(frames, "step").call.readonly], ["0/callback/1", 70, true]);
});

test("a read-only step cannot have a compensation", async () => {
  const agent = new Agent(appOf((ctx) => ctx.step("read", () => 1, { readonly: true, compensate: () => 1 })));
  assert.match(only(await agent.start(LEDGER), "failed").error, /nothing to compensate/);
});

test("a step that is settled gets its arguments, and reports how it has failed", async () => {
  const value = { bytes: Buffer.from([0, 10, 255]), text: "ä\n€" };
  let thrown: Error | undefined;
  const app = appOf(() => reserve(value));
  const run = (given: unknown): void => {
    assert.deepEqual(given, value);
    if (thrown) throw thrown;
  };
  const reserve: (given: unknown) => Promise<void> = step("reserve", run, {
    idempotent: true,
    compensate: app.compensation("release", () => undefined),
  });
  const { intent = "" } = only(await new Agent(app).start(LEDGER), "step").call;
  const outcomes: string[] = [];
  for (thrown of [undefined, new Error("unreachable"), new TerminalError("sold out")]) {
    const agent = new Agent(app);
    const settle = { key: "k", name: "reserve", attempt: 3, intent };
    assert.equal(only(await agent.start({ undo: "only", ledger: { settle } }), "step").key, "k/3");
    outcomes.push(only(await agent.send({ type: "run", request: 1, unknown: true }), "complete").failure?.cause ?? "ok");
  }
  assert.deepEqual(outcomes, ["ok", "raised", "terminal"]);
});

test("a throttled checkpoint precedes an effect, or a warning says why not", async () => {
  const role = (between: RoleFunction): RoleFunction => async (ctx) => {
    await ctx.checkpoint(ctx.random());
    await between(ctx, undefined);
    await echo(1);
  };
  const frames = (between: RoleFunction) => new Agent(appOf(role(between), THROTTLED)).start(LEDGER);
  assert.deepEqual(types(await frames(async () => undefined)), ["checkpoint", "step"]);
  assert.match(only(await frames((ctx) => ctx.output(1)), "log").text, /checkpoint before an effect is not stored/);
});

test("a restored role saves a new choice at its first checkpoint", async () => {
  let choice = 1;
  const app = appOf((ctx) => ctx.checkpoint(choice).then(() => echo(choice)), THROTTLED);
  const { payload } = only(await new Agent(app).start(LEDGER), "checkpoint");
  const restore = async (): Promise<string[]> => {
    const agent = new Agent(app);
    await agent.send({ type: "restore", payload });
    return types(await agent.start(LEDGER));
  };
  assert.deepEqual(await restore(), ["step"]);
  choice = 2;
  assert.deepEqual(await restore(), ["checkpoint", "step"]);
});

test("the result of a session with orphaned steps comes with a warning", async () => {
  const warning = new Promise<Error>((resolve) => process.once("warning", resolve));
  const session = { id: "s", status: AppStatus.completed, orphanedSteps: [{ name: "charge" }] };
  sessionResult(session as unknown as Decoded<"AppSession">, undefined);
  assert.match(String(await warning), /^OrphanedStepsWarning: .*`charge`/);
});
