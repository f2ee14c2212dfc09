import assert from "node:assert/strict";
import { once } from "node:events";

import { decode, encode } from "../src/codecs/plain.js";
import { App, CancelledError, type Context, StepError, Timeout } from "../src/index.js";
import { Agent, appOf, memosOf, message, only, resultOf, types } from "./agent.js";
import { test } from "./limit.js";

test("each answer runs its continuations before the next one is handed over", async () => {
  const agent = new Agent(
    appOf((ctx) => {
      const slow = async (): Promise<string> => {
        await ctx.receive("b");
        for (let hops = 0; hops < 100; hops++) await Promise.resolve();
        return "first";
      };
      return Promise.race([slow(), ctx.receive("c").then(() => "second")]);
    }),
  );
  await agent.start();
  assert.equal(resultOf(await agent.send(message(1, "b"), message(2, "c"))), "first");
});

test("a receive that timed out leaves its request and its message to the next call", async () => {
  const agent = new Agent(
    appOf(async (ctx) => {
      await assert.rejects(ctx.receive("b", { timeout: "1s" }), Timeout);
      await ctx.sleep(1);
      return (await ctx.receive()).payload;
    }),
  );
  assert.equal(only(await agent.start(), "sleep").ms, 1000);
  await agent.send({ type: "fired", request: 2, now: 1000 });
  assert.equal(resultOf(await agent.send(message(1, "b", "late"), { type: "fired", request: 3, now: 1001 })), "late");
});

test("abort resumes no code, and is confirmed when running steps have ended", async () => {
  const seen: string[] = [];
  let finish = (): void => undefined;
  const agent = new Agent(
    appOf((ctx) =>
      ctx
        .step("slow", async ({ signal }) => {
          await once(signal, "abort");
          seen.push("signal");
          await new Promise<void>((resolve) => (finish = resolve));
        })
        .finally(() => seen.push("resumed")),
    ),
  );
  await agent.start();
  await agent.send({ type: "run", request: 1 });
  assert.deepEqual(types(await agent.send({ type: "abort" })), ["straggling"]);
  finish();
  assert.deepEqual(types(await agent.send()), ["aborted", "straggling"]);
  assert.deepEqual(seen, ["signal"]);
});

test("a failure is reported after the other running steps are recorded", async () => {
  const agent = new Agent(
    appOf((ctx) =>
      Promise.all([ctx.step("bad", () => JSON.parse("{")), ctx.step("good", () => 1).then(() => ctx.output(1))]),
    ),
  );
  await agent.start();
  assert.deepEqual(await agent.step(1), []);
  const frames = await agent.step(2);
  assert.deepEqual(types(frames), ["failed"]);
  assert.match(only(frames, "failed").error, /^SyntaxError: /);
  assert.deepEqual(types(await agent.send({ type: "cancel" })), ["cancelled", "failed"]);
});

test("in a journal of edition 2, after cancel every branch finishes its cleanup, and cannot send", async () => {
  const branch = async (ctx: Context): Promise<void> => {
    await assert.rejects(ctx.sleep("1d"), CancelledError);
    await assert.rejects(ctx.send("b", "m"), CancelledError);
    await ctx.step("first", () => undefined);
    await ctx.step("second", () => undefined);
  };
  const agent = new Agent(appOf((ctx) => Promise.all([ctx.receive("b"), branch(ctx)])));
  await agent.startInEdition(2);
  assert.deepEqual(types(await agent.send({ type: "cancel" })), ["cancelled", "step"]);
  assert.deepEqual(types(await agent.step(3)), ["step"]);
  assert.deepEqual(types(await agent.step(4)), ["done"]);
});

test("a cancel that is queued behind the last answer is confirmed", async () => {
  const agent = new Agent(appOf((ctx) => ctx.receive()));
  await agent.start();
  assert.deepEqual(types(await agent.send(message(1, "b"), { type: "cancel" })), ["done", "cancelled", "done"]);
});

test("sends wait for credit in order, also if the role does not await them", async () => {
  const agent = new Agent(
    appOf(async (ctx) => [8 << 20, 1, 2].forEach((size) => void ctx.send("b", "m", Buffer.alloc(size)))),
  );
  assert.deepEqual(types(await agent.start()), ["send"]);
  const frames = await agent.send({ type: "credit", bytes: 1000 });
  assert.deepEqual(types(frames), ["send", "send", "done"]);
  assert.equal(frames[0]?.payload.body.length, 1);
});

test("misuse rejects the call and writes no frame", async () => {
  const agent = new Agent(
    appOf(async (ctx) => {
      await assert.rejects(ctx.send("b", 5 as never), /needs a role and a label/);
      await assert.rejects(ctx.sleep("soon"), /not a duration/);
      await assert.rejects(ctx.step("s", Promise.resolve() as never), /needs functions/);
      await assert.rejects(ctx.step("s", Date.now, { retries: 3 } as never), /no option `retries`/);
      await assert.rejects(ctx.gather("b"), /not a family/);
      await assert.rejects(
        ctx.step("s", () => ctx.output(1)),
        /cannot be used inside a step/,
      );
      await assert.rejects(
        ctx.step("s", () => /x/),
        /result of step `s` cannot be saved.*RegExp/,
      );
    }),
  );
  assert.deepEqual(types(await agent.start()), ["step"]);
  assert.deepEqual(types(await agent.step(1)), ["step"]);
  assert.deepEqual(types(await agent.step(2)), ["done"]);
});

test("a rejected input fails the session without a retry", async () => {
  const agent = new Agent(appOf(async () => 1, { input: (value) => assert.equal(value, 1, "not one") }));
  assert.match(only(await agent.start({ payload: encode(2) }), "done").error ?? "", /does not decode.*not one/);
});

test("an error of an unlisted class arrives as StepError, and the failure names the class", async () => {
  class Declined extends Error {}
  const agent = new Agent(
    appOf((ctx) =>
      ctx
        .step("s", () => Promise.reject(new Declined("no funds")))
        .catch((error) => {
          assert.ok(error instanceof StepError && error.type === "Declined");
          throw error;
        }),
    ),
  );
  await agent.start();
  assert.match(only(await agent.step(1), "failed").error, /^Declined: no funds$/);
});

test("a checkpoint carries named compensations, and refuses others", async () => {
  const undone: unknown[] = [];
  const app = new App("test");
  const named = app.compensation("undo", (result: Date) => undone.push(result));
  app.role(
    "a",
    async (ctx, anonymous) => {
      if (!ctx.restored) await ctx.step("s", () => new Date(5), { compensate: anonymous ? () => undefined : named });
      await ctx.checkpoint(true);
      await ctx.sleep("1d");
    },
    { checkpointEvery: 1 },
  );
  const [first, second, third] = [new Agent(app), new Agent(app), new Agent(app)];
  await first.start();
  await second.send({ type: "restore", payload: only(await first.step(1), "checkpoint").payload });
  await second.start();
  assert.equal(only(await second.send({ type: "cancel" }), "step").compensates, 1);
  assert.deepEqual(types(await second.step(2)), ["done"]);
  assert.deepEqual(undone, [new Date(5)]);

  await third.start({ payload: encode(true) });
  assert.match(only(await third.step(1), "failed").error, /app\.compensation/);
});

test("a restored role draws the same values and keys as one that ran through", async () => {
  const app = appOf(
    async (ctx) => {
      const before = [ctx.uuid(), ctx.random()];
      for (let round = Number(ctx.restored ?? 0); ; round++) {
        await ctx.checkpoint(round);
        await ctx.output([round, before, ctx.random()]);
        await ctx.sleep(1);
      }
    },
    { checkpointEvery: 2 },
  );
  const [through, restored] = [new Agent(app), new Agent(app)];
  const memos = memosOf(await through.start());
  const expected = await through.send({ type: "fired", request: 1, now: 1 });
  await restored.send({ type: "restore", payload: only(expected, "checkpoint").payload });
  const actual = await restored.start({ ledger: { matching: { memos } } });
  assert.deepEqual(decode(only(actual, "output").payload), decode(only(expected, "output").payload));
  assert.equal(only(actual, "sleep").key, only(expected, "sleep").key);
});

test("the outcome of a step and the failure of its role name the root cause", async () => {
  const refused = new AggregateError([new Error("connect ECONNREFUSED ::1:80"), new Error("connect ECONNREFUSED 127.0.0.1:80")]);
  const load = (): Promise<never> => Promise.reject(new Error("no rates", { cause: new TypeError("fetch failed", { cause: refused }) }));
  const agent = new Agent(appOf((ctx) => ctx.step("load", load, { readonly: true })));
  await agent.start();
  const { error, outcome, payload } = only(await agent.send({ type: "run", request: 1 }), "complete");
  assert.equal(error, "Error: no rates (caused by Error: connect ECONNREFUSED 127.0.0.1:80)");
  const failed = only(await agent.send({ type: "result", request: 1, outcome, order: 1, now: 0, payload }), "failed");
  assert.equal(failed.error, error);
  assert.match(failed.traceback ?? "", /ECONNREFUSED/);
});

test("gather sorts by index, and a branch that the runtime took changes later keys", async () => {
  const agent = new Agent(
    appOf(async (ctx) => {
      await ctx.output((await ctx.gather("w")).map(({ payload }) => payload));
      await ctx.sleep(1);
    }),
  );
  await agent.start({ families: { w: { size: 2 } } });
  const frames = await agent.send(message(1, "w[10]", "ten", { more: true }), message(1, "w[9]", "nine", { taken: 1 }));
  assert.deepEqual(decode(only(frames, "output").payload), ["nine", "ten"]);
  assert.equal(only(frames, "sleep").key, "0.1/sleep/1");
});

test("collect allows a checkpoint only where no message waits and another will come", async () => {
  const agent = new Agent(
    appOf(
      async (ctx) => {
        for await (const { payload } of ctx.collect("w")) await ctx.checkpoint(payload);
      },
      { checkpointEvery: 1 },
    ),
  );
  await agent.start({ families: { w: { size: 2 } } });
  const frames = await agent.send(message(1, "w[1]", 1, { more: true }), message(1, "w[2]", 2));
  assert.deepEqual(types(frames), ["checkpoint", "receive"]);
  assert.deepEqual(types(await agent.send(message(2, "w[1]", 3, { last: true }))), ["done"]);
});

test("an app rejects mistakes where it is declared", () => {
  assert.throws(() => new App("a b"), /not an app name/);
  assert.throws(() => new App("a", { max_restarts: 1 } as never), /no option `max_restarts`/);
  assert.throws(() => new App("a", { maxConcurrent: 0 }), /at least 1/);
  assert.throws(() => new App("a").external("x").external("x"), /twice/);
  assert.throws(() => new App("a").schedule("* * * * *", { input: Buffer.alloc(1) }), /must be JSON/);
  assert.throws(() => new App("a").manifest([]), /has no role/);
  assert.throws(() => new App("a").map("reader", String), /cannot name a map/);
  assert.throws(() => new App("a").map("m", (items) => items, { batch: 0 }), /`batch` must be an integer of at least 1/);
});

test("a workflow's limits and secrets go to its role in the manifest, and a secret's value does not", () => {
  const roleOf = (options: object): unknown => {
    const app = new App("a");
    app.workflow("w", async () => undefined, options);
    return JSON.parse(JSON.stringify(app.manifest([]))).workflows.w.roles.w;
  };
  assert.deepEqual(roleOf({ memoryBytes: 1 << 30, cpu: 0.5, maxProcesses: 9, openFiles: 77, secrets: ["TOKEN"] }), {
    memory_bytes: 1 << 30,
    cpu_thousandths: 500,
    max_processes: 9,
    open_files: 77,
    secrets: { TOKEN: { env: "TOKEN" } },
  });
  assert.throws(() => roleOf({ cpu: NaN }), /`cpu` must be a number above 0/);
  for (const secrets of ["sk-value", { TOKEN: "sk-value" }]) {
    assert.throws(() => roleOf({ secrets }), /^(?!.*sk-value).*`secrets` must say where/);
  }
});

test("a role stops at the checkpoint at which it moves, and its hooks precede it in the next process", async () => {
  const seen: unknown[] = [];
  const app = appOf(
    async (ctx) => {
      await ctx.receive("b");
      await ctx.checkpoint(1);
      seen.push("continued");
    },
    { onLoad: () => void seen.push("loaded"), onRecovery: (it) => void seen.push([it.reason, it.fromCheckpoint]) },
  );
  const [first, second] = [new Agent(app), new Agent(app)];
  await first.start();
  const { stopped, payload } = only(await first.send({ type: "due", stop: true }, message(1, "b")), "checkpoint");
  assert.equal(stopped, true);
  assert.deepEqual(types(await first.send({ type: "abort" })), ["aborted"]);
  await second.send({ type: "restore", payload });
  await second.start({ recovery: { reason: "rejuvenation", cause: "its age", replay: 0 } });
  assert.deepEqual(seen, ["loaded", ["rejuvenation", true]]);
});
