import assert from "node:assert/strict";

import { decode } from "../src/codecs/plain.js";
import type { Context, RoleFunction } from "../src/index.js";
import type { Start } from "../src/worker/transport/frames.js";
import { Agent, type Frame, appOf, memosOf, message, only, resultOf, types } from "./agent.js";
import { test } from "./limit.js";

const POOL = { item: "item", stop: "stop" };
const FAMILIES = { w: { size: 1, pool: POOL } };
/** Those of the latest role that has started without a checkpoint. */
let firstMemos: Record<string, string> = {};

/** Starts a role that saves at every opportunity, optionally from the last checkpoint in `earlier`. */
async function start(
  run: RoleFunction,
  families: Start["families"] = FAMILIES,
  earlier: Frame[] = [],
): Promise<[Agent, Frame[]]> {
  const agent = new Agent(appOf(run, { checkpointEvery: 1 }));
  const saved = earlier.filter(({ type }) => type === "checkpoint").pop();
  if (saved !== undefined) await agent.send({ type: "restore", payload: saved.payload });
  const frames = await agent.start({ families, ledger: { matching: { memos: saved && firstMemos } } });
  if (saved === undefined) firstMemos = memosOf(frames);
  return [agent, frames];
}

/** Answers a request with a message that makes `w[1]` free. */
function ready(agent: Agent, request: number, value?: unknown): Promise<Frame[]> {
  return agent.send(message(request, "w[1]", value, { ready: true }));
}

function sent(frames: Frame[]): unknown[] {
  const { to, label, payload } = only(frames, "send");
  return [to, label, decode(payload)];
}

test("dispatch resumes from its own checkpoint with the next item", async () => {
  const app = appOf((ctx) => ctx.dispatch("w", "abcd"), { checkpointEvery: 1 });
  const families = { w: { size: 2, pool: { item: "item", stop: "stop" } } };
  const [first, second] = [new Agent(app), new Agent(app)];
  assert.deepEqual(types(await first.start({ families })), ["send", "send", "receive"]);
  const saved = only(await first.send(message(1, "w[2]", undefined, { ready: true })), "checkpoint");
  await second.send({ type: "restore", payload: saved.payload });
  const { to, payload } = only(await second.start({ families }), "send");
  assert.deepEqual([to, decode(payload)], ["w[2]", "c"]);
});

function* lazyIds(ctx: Context): Generator<string> {
  const batch = ctx.uuid() + ctx.random();
  for (let count = 0; count < 3; count++) yield batch + ctx.uuid() + ctx.random();
}

const DRAWING: Record<string, RoleFunction> = {
  "before dispatch": (ctx) => ctx.dispatch("w", [...lazyIds(ctx)]),
  "in the source": (ctx) => ctx.dispatch("w", lazyIds(ctx)),
  "in both": (ctx) => {
    ctx.random();
    return ctx.dispatch("w", lazyIds(ctx), { state: 1 });
  },
  "after the role's own checkpoint": async (ctx) => {
    if (ctx.restored === undefined) await ctx.output(ctx.uuid());
    await ctx.checkpoint(1);
    return ctx.dispatch("w", [...lazyIds(ctx)], { state: 1 });
  },
};

for (const [place, dispatch] of Object.entries(DRAWING)) {
  test(`values drawn ${place} are the same after each restore`, async () => {
    const run: RoleFunction = async (ctx) => {
      await dispatch(ctx, undefined);
      await ctx.output([ctx.uuid(), ctx.random()]);
    };
    const [through] = await start(run);
    let earlier = await ready(through, 1);
    for (const request of [2, 3]) {
      const [restored] = await start(run, FAMILIES, earlier);
      const expected = await ready(through, request);
      earlier = await ready(restored, 1);
      assert.deepEqual(sent(earlier), sent(expected));
      if (request === 3) assert.deepEqual(only(earlier, "output"), only(expected, "output"));
    }
  });
}

test("a source that emits outputs stops the checkpoints", async () => {
  async function* items(ctx: Context): AsyncGenerator<number, void, undefined> {
    yield 1;
    await ctx.output("progress");
    yield* [2, 3];
  }
  const [agent] = await start((ctx) => ctx.dispatch("w", items(ctx)));
  assert.deepEqual(types(await ready(agent, 1)), ["checkpoint", "output", "send", "receive"]);
  assert.deepEqual(types(await ready(agent, 2)), ["send", "receive"]);
});

test("a source that yields other items after a restore is an error", async () => {
  const large = (changed: number): Buffer => Buffer.alloc(1 << 20).fill(1, changed, changed + 1);
  const restore = async (before: unknown[], after: unknown[]): Promise<Frame[]> => {
    const [agent] = await start((ctx) => ctx.dispatch("w", [...before, "next"]));
    await ready(agent, 1);
    return (await start((ctx) => ctx.dispatch("w", after), FAMILIES, await ready(agent, 2)))[1];
  };
  const changes: [unknown[], unknown[]][] = [
    [["a", "b"], ["b", "a"]],
    [["a", "b"], ["a"]],
    [[1, 23], [12, 3]],
    [[1, large(0)], [1, large(1)]],
    [[1, large((1 << 20) - 1)], [1, large((1 << 20) - 2)]],
  ];
  for (const [before, after] of changes) {
    assert.match(only(await restore(before, after), "failed").error, /UsageError: `items` must yield the same items/);
    assert.deepEqual(sent(await restore(before, [...before, "next"])), ["w[1]", "item", "next"]);
  }
});

const TWO_POOLS = { w: { size: 1, pools: ["map", "reduce"].map((item) => ({ item, stop: `${item}_done` })) } };

test("the label selects one of several pools, and an error lists the labels", async () => {
  const select = async (label?: string, families: Start["families"] = TWO_POOLS): Promise<Frame[]> =>
    (await start((ctx) => ctx.dispatch("w", [], { label }), families))[1];
  assert.equal(only(await select("reduce"), "send").label, "reduce_done");
  assert.equal(only(await select("item", FAMILIES), "send").label, "stop");
  assert.match(only(await select(), "failed").error, /UsageError: .*several pools.*`map`, `reduce`$/);
  assert.match(only(await select("sort"), "failed").error, /UsageError: .*label `sort`.*`map`, `reduce`$/);
  assert.match(only(await select("sort", FAMILIES), "failed").error, /UsageError: .*label `sort`.*`item`$/);
  assert.match(only(await select(undefined, { w: { size: 1 } }), "failed").error, /the protocol has none/);
});

test("only the dispatch with the same label resumes a position", async () => {
  const role = (label: string): RoleFunction => (ctx) => ctx.dispatch("w", "ab", { label });
  const [agent] = await start(role("reduce"), TWO_POOLS);
  const earlier = await ready(agent, 1);
  assert.deepEqual(sent((await start(role("reduce"), TWO_POOLS, earlier))[1]), ["w[1]", "reduce", "b"]);
  const [, frames] = await start(role("map"), TWO_POOLS, earlier);
  assert.deepEqual(types(frames), ["failed"]);
  assert.match(only(frames, "failed").error, /UsageError: .*of `reduce`, but called that of `map`/);
});

const asking = (size: number): Start["families"] => ({ w: { size, pool: { ...POOL, asks_first: true } } });

test("a pool whose members ask checkpoints after its sends, and a restore does not count that again", async () => {
  const run: RoleFunction = (ctx) => ctx.dispatch("w", "a").then(() => ctx.sleep(1));
  const [through, frames] = await start(run, asking(1));
  assert.deepEqual(types(frames), ["receive"]);
  const earlier = await ready(through, 1);
  assert.deepEqual(types(earlier), ["send", "checkpoint", "receive"]);
  const [restored, resumed] = await start(run, asking(1), earlier);
  assert.deepEqual(types(resumed), ["receive"]);
  const [expected, actual] = [await ready(through, 2), await ready(restored, 1)];
  assert.deepEqual(types(actual), ["send", "sleep"]);
  assert.equal(only(actual, "sleep").key, only(expected, "sleep").key);
});

test("a resize keeps the reply that a member sends with its next request", async () => {
  const run: RoleFunction = async (ctx) => (await ctx.dispatch("w", "ab")).map(({ payload }) => payload);
  const [first] = await start(run, asking(2));
  const [resized] = await start(run, asking(1), await ready(first, 1));
  assert.deepEqual(sent(await ready(resized, 1, "A")), ["w[1]", "item", "b"]);
  assert.deepEqual(resultOf(await ready(resized, 2, "B")), ["A", "B"]);
});
