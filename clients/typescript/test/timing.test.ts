/** The waits between attempts, and the time that a step has left. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";

import { milliseconds } from "../src/durations.js";
import { RetryAfter, remainingTime } from "../src/index.js";
import { Agent, appOf, only, resultOf } from "./agent.js";
import { test } from "./limit.js";

const HOUR_MS = 3_600_000;

test("a step tells the agent its policy, and waits as long as the agent says", async () => {
  const agent = new Agent(appOf((ctx) => ctx.step("s", () => assert.fail(), { retry: { initial: "1h", max: "1d", jitter: false } })));
  const { backoff } = only(await agent.start(), "step");
  assert.deepEqual(backoff, { initial_ms: HOUR_MS, max_ms: 24 * HOUR_MS, factor: 2, jitter: false, pause_after: undefined });
  assert.equal(only(await agent.step(1, { backoff_ms: 1234 }), "sleep").ms, 1234);
});

test("a step sees the nearest timeout", async () => {
  const hours = (): number | null => (remainingTime() === undefined ? null : Math.ceil(Number(remainingTime()) / HOUR_MS));
  const seen = async (timeout?: string, remaining_ms?: number): Promise<unknown> => {
    const agent = new Agent(appOf((ctx) => ctx.step("s", hours, { timeout })));
    await agent.start();
    const { outcome, payload } = only(await agent.send({ type: "run", request: 1, remaining_ms }), "complete");
    return resultOf(await agent.send({ type: "result", request: 1, outcome, order: 1, now: 0, payload }));
  };
  assert.deepEqual([await seen("2h"), await seen("2h", 5 * HOUR_MS), await seen("9h", 5 * HOUR_MS), await seen()], [2, 2, 5, null]);
  assert.equal(remainingTime(), undefined);
});

test("a Retry-After header gives a delay, also if it is negative, empty, repeated or a past time", () => {
  assert.deepEqual(["-1", " -0.5 ", "2"].map((header) => new RetryAfter(header).retryAfterMs), [0, 0, 2000]);
  const odd = ["", "30, 90", "Sun Nov  6 08:49:37 1994", "1700000000", "1700000000000", "2023-11-14T22:13:20Z"];
  assert.deepEqual(odd.map((header) => new RetryAfter(header).retryAfterMs), [1000, 90000, 0, 0, 0, 0]);
  assert.throws(() => new RetryAfter("-soon"), /not a duration/);
});

test("a duration is the sum of its parts, for each seed", () => {
  const units = Object.entries({ ms: 1, Seconds: 1000, min: 60_000, H: HOUR_MS, days: 24 * HOUR_MS });
  for (let seed = 0; seed < 200; seed++) {
    const draws = createHash("sha256").update(String(seed)).digest();
    const gap = seed % 2 === 0 ? "" : " ";
    const parts = units.map(([unit, ms], at) => ({ unit, ms, count: draws.readUInt16BE(2 * at) / 4 })).slice(seed % units.length);
    const text = parts.map(({ count, unit }) => `${count}${gap}${unit}`).join(gap);
    assert.equal(milliseconds(text), Math.ceil(parts.reduce((sum, { count, ms }) => sum + count * ms, 0)), text);
    for (const rest of [" 5", ",", " 5M", " ago"]) assert.throws(() => milliseconds(text + rest), /not a duration|ambiguous/);
  }
});
