/** What a role still holds when it ends: running steps and unread signals. */

import assert from "node:assert/strict";

import { encode } from "../src/codecs/plain.js";
import { stepCancelled } from "../src/index.js";
import { Answer } from "../src/worker/transport/answer.js";
import { Agent, appOf, only, types } from "./agent.js";
import { test } from "./limit.js";

const START = { ledger: {} };

test("a step learns that its session is stopping, before its signal aborts", async () => {
  const resume = new Answer<void>();
  const agent = new Agent(
    appOf((ctx) => ctx.step("s", async ({ signal }) => [stepCancelled(), await resume.promise.then(stepCancelled), signal.aborted])),
  );
  await agent.startInEdition(2);
  await agent.send({ type: "run", request: 1 });
  await agent.send({ type: "stopping", instance: 1 });
  resume.resolve();
  assert.equal(String(only(await agent.send(), "complete").payload.body), "[false,true,false]");
});

test("a step that outlives its session is reported until it ends", async () => {
  const end = new Answer<void>();
  const agent = new Agent(appOf((ctx) => ctx.step("s", () => end.promise)));
  await agent.start(START);
  await agent.send({ type: "run", request: 1 });
  const frames = await agent.send({ type: "abort", abandoned: true, stopping: true });
  assert.deepEqual([types(frames), only(frames, "straggling").requests], [["straggling", "aborted"], [1]]);
  end.resolve();
  assert.deepEqual(only(await agent.send(), "straggling").requests, []);
});

test("a limited step that outlives its timeout is reported until it ends", async () => {
  const end = new Answer<void>();
  const timedOut = new Answer<void>();
  const hang = ({ signal }: { signal: AbortSignal }): Promise<void> => {
    signal.addEventListener("abort", () => timedOut.resolve());
    return end.promise;
  };
  const app = appOf((ctx) => ctx.step("s", hang, { limit: "table", timeout: 1 }));
  app.limit("table", { concurrent: 1 });
  const agent = new Agent(app);
  await agent.start(START);
  const frames = await agent.send({ type: "run", request: 1 });
  await timedOut.promise;
  frames.push(...(await agent.send()));
  assert.deepEqual(types(frames).slice(-2), ["straggling", "complete"]);
  end.resolve();
  assert.deepEqual(only(await agent.send(), "straggling").requests, []);
});

test("a signal that arrives while the role returns is given back", async () => {
  const agent = new Agent(appOf((ctx) => Promise.race([ctx.signal("add"), ctx.sleep(1)])));
  await agent.start(START);
  assert.deepEqual(types(await agent.send({ type: "fired", request: 2, now: 1 })), ["withdraw"]);
  const frames = await agent.send({ type: "signal", request: 1, number: 7, now: 1, payload: encode(1) });
  assert.deepEqual([types(frames), only(frames, "unread").signal], [["unread", "done"], 7]);
});
