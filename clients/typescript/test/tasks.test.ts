/** A task that throws skips its calls, so those of its siblings get other keys than in a replay. */

import assert from "node:assert/strict";

import { type Context, TerminalError, step } from "../src/index.js";
import { Agent, appOf, only, types } from "./agent.js";
import { test } from "./limit.js";

const charge = step("charge", (card: string) => card, { idempotent: true });

async function failing(error: Error): Promise<never> {
  throw error;
}

test("a role that crashes requests nothing for the siblings of the task that threw", async () => {
  for (const call of [() => charge("b"), (ctx: Context) => ctx.call("child"), (ctx: Context) => ctx.sleep("1d")]) {
    const agent = new Agent(appOf((ctx) => Promise.all([failing(new Error("transient")), call(ctx)])));
    assert.deepEqual(types(await agent.start()), ["failed"]);
  }
});

test("a terminal error has no replay, so the sibling's step runs", async () => {
  const agent = new Agent(appOf(() => Promise.all([failing(new TerminalError()), charge("b")])));
  assert.deepEqual(types(await agent.start()), ["step", "abandon"]);
});

test("a concurrent role lets the agent compare its calls, in case it has survived a task's error", async () => {
  const run = async (ctx: Context, card: string): Promise<string> => {
    await ctx.sleep(1);
    return card === "a" ? failing(new Error("transient")) : charge(card);
  };
  const agent = new Agent(appOf((ctx) => Promise.allSettled([run(ctx, "a"), run(ctx, "b")])));
  await agent.start({ ledger: {} });
  const frames = await agent.send({ type: "fired", request: 1, now: 1 }, { type: "fired", request: 2, now: 1 });
  const { unordered, digest } = only(frames, "step").call;
  assert.ok(unordered && digest);
});

test("the agent can compare a lone idempotent step, by as many of its values as can be encoded", async () => {
  const store = step("store", (_pool: object, card: string) => card, { idempotent: true });
  const calls: ((ctx: Context, card: string) => Promise<string>)[] = [
    (_ctx, card) => charge(card),
    (_ctx, card) => store(new AbortController(), card),
    (ctx, card) => ctx.step("closure", () => card, { idempotent: true, args: card }),
  ];
  for (const call of calls) {
    const digests = new Set<string | undefined>();
    for (const card of ["a", "b", "b"]) {
      const agent = new Agent(appOf((ctx) => Promise.allSettled([failing(new Error("transient")), call(ctx, card)])));
      const { unordered, digest, request } = only(await agent.start({ ledger: {} }), "step").call;
      assert.ok(unordered);
      digests.add(digest ?? request);
    }
    assert.equal(digests.size, 2);
  }
});
