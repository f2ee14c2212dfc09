/** What the SDK contributes to the matching of a replay: signatures, assigned keys, patches and decodings. */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

import { encode } from "../src/codecs/plain.js";
import { App, type AppOptions, type Context, type Parser, type RoleFunction, idempotencyKey, step } from "../src/index.js";
import type { Matching, Signature } from "../src/worker/transport/frames.js";
import { Agent, type Frame, appOf, memosOf, only, resultOf, types } from "./agent.js";
import { test } from "./limit.js";

const charge = step("charge", (order: unknown, note?: string) => [order, note]);
const mail = step("mail", (to: string, body: string, extra: object) => [to, body, extra], { varies: ["body", "sentAt"] });
const short = step("short", (a: string, b: string) => a + b, { varies: [1] });

function start(app: App, matching: Matching = {}, input?: unknown): Promise<Frame[]> {
  return new Agent(app).start({ ledger: { matching }, payload: encode(input) });
}

function signatures(frames: readonly Frame[]): Signature[] {
  return frames.flatMap((it) => (it.type === "step" ? it.call.signature : "signature" in it ? it.signature : undefined) ?? []);
}

async function sign(run: RoleFunction): Promise<Signature> {
  return signatures(await start(appOf(run)))[0] ?? assert.fail("no signature");
}

test("a signature depends on values, and not on their order or on the names of classes", async () => {
  class Money {
    cents = 5;
  }
  const url = (port: number): string => `see http://localhost:${port}/api/v1/callbacks/s/1`;
  const groups: unknown[][] = [
    [{ a: 1, b: 2 }, { b: 2, a: 1 }],
    [{ a: 2, b: 1 }],
    [new Set([1, 2]), new Set([2, 1])],
    [new Map([[1, 2], [3, 4]]), new Map([[3, 4], [1, 2]])],
    [new Money(), { cents: 5 }],
    [url(1), url(2)],
    ...[{ debit: 5 }, [{ a: 1 }, {}], [{}, { a: 1 }], [1, 2], [2, 1], 1, "1", new Date(1), new Date(2), Buffer.from("a")].map((it) => [it]),
  ];
  const all = new Set<string>();
  for (const group of groups) {
    const signed = await Promise.all(group.map((value) => sign(() => charge(value))));
    for (const signature of signed) assert.deepEqual(signature, { version: "ts1", pauses: true, arguments: signed[0]?.arguments });
    all.add(String(signed[0]?.arguments.map(([, digest]) => digest).sort()));
  }
  assert.equal(all.size, groups.length);
  assert.ok((await sign(() => charge(new AbortController()))).opaque);
});

test("`varies` takes parameters, fields and positions", async () => {
  assert.deepEqual((await sign(() => mail("a", "b", { sentAt: 1, body: 2 }))).varies, ["body", "extra.sentAt"]);
  assert.deepEqual((await sign(() => short("a", "b"))).varies, ["args[1]"]);
  const closure = (varies: string[]) => (ctx: Context) => ctx.step("s", () => 1, { args: { at: 1 }, varies });
  assert.deepEqual((await sign(closure(["at"]))).varies, ["args.at"]);
  assert.match(only(await start(appOf(closure(["on"]))), "log").text, /no argument or field `on`/);
  assert.throws(() => step("s", () => 1, { varies: "at" as never }), /must list/);
});

test("closures are opaque, and are told apart by their code", async () => {
  const frames = await start(appOf((ctx) => Promise.all([(a: unknown) => a, /* same */ (b: unknown) => b, () => "fee"].map((fn) => ctx.step("s", fn)))));
  const [first] = signatures(frames);
  const facts = signatures(frames).map(({ opaque, order, code }) => [opaque, order, code === first?.code]);
  assert.deepEqual(facts, [[true, undefined, true], [true, "batch", true], [true, "batch", false]]);
});

/** Makes each call after an event of the process. All those events fall into one iteration of the event loop. */
function afterEvents(...calls: (() => Promise<unknown>)[]): Promise<unknown> {
  return Promise.all(calls.map((call) => new Promise(setImmediate).then(call)));
}

test("opaque calls after two events of the process have raced, and those after one have not", async () => {
  const app = appOf((ctx) => {
    const call = (): Promise<number> => ctx.step("s", () => 1);
    return afterEvents(() => Promise.all([call(), call()]), call);
  });
  assert.deepEqual(signatures(await start(app)).map(({ order }) => order), [undefined, "batch", "raced"]);
});

test("a replay repeats the marker of a race although its own calls do not race", async () => {
  const first = await start(appOf(() => Promise.all([charge(1), afterEvents(() => charge(2))])));
  const replay = await start(appOf(() => afterEvents(() => charge(1), () => charge(2))), { memos: memosOf(first) });
  assert.equal(only(replay, "sleep").key, only(first, "sleep").key);
  assert.deepEqual(types(replay), ["step", "sleep", "step"]);
});

test("a replay is not idle between the timers of a race", async () => {
  const agent = new Agent(appOf(() => Promise.all([0, 300].map((ms) => setTimeout(ms).then(() => charge(ms))))));
  agent.showsIdle = true;
  const frames = await agent.start({ ledger: { matching: { memos: { raced: "" }, recorded: { answers: 2 } } } });
  while (!types(frames).includes("idle")) frames.push(...(await setTimeout(20).then(() => agent.send())));
  assert.deepEqual(types(frames).filter((type) => type === "step" || type === "idle"), ["step", "step", "idle"]);
});

test("children and questions are signed", async () => {
  const app = appOf((ctx) => Promise.all([ctx.call("child", 1), ctx.signal("go", { about: 1 }), charge(1), ctx.patched("p")]));
  assert.deepEqual(signatures(await start(app)).map((it) => it.arguments[0]?.[0]), ["input", "about", "order"]);
});

test("retries, their timers, the idempotency key and the compensation follow an assigned key", async () => {
  const flaky = step("flaky", (): unknown => idempotencyKey(), { compensate: () => undefined });
  const keyOf = async (count: number, assigned?: string): Promise<[unknown, string]> => {
    const agent = new Agent(appOf(() => Promise.all(Array.from({ length: count }, flaky))));
    await agent.start({ ledger: { matching: {} } });
    const { payload } = only(await agent.send({ type: "run", request: count, assigned }), "complete");
    await agent.send({ type: "result", request: count, outcome: "ok", order: 1, now: 0, payload });
    return [String(payload.body).split('"')[1], only(await agent.send({ type: "cancel" }), "step").key];
  };
  assert.deepEqual(await keyOf(1, "0/step/flaky/2"), await keyOf(2));
  const agent = new Agent(appOf((ctx) => ctx.step("s", () => assert.fail(), { retry: 2 })));
  await agent.start({ ledger: { matching: {} } });
  const { payload } = only(await agent.send({ type: "run", request: 1 }), "complete");
  const waits = await agent.send({ type: "result", request: 1, outcome: "error", order: 1, now: 0, payload, assigned: "0/step/s/7", backoff_ms: 100 });
  assert.equal(only(waits, "sleep").key, "0/step/s/7/1/wait");
  const { key, call } = only(await agent.send({ type: "fired", request: 2, now: 0 }), "step");
  assert.deepEqual([key, call.signature], ["0/step/s/7/2", undefined]);
});

test("a patch is false until the replay has caught up, and later replays turn at the same place", async () => {
  const app = appOf(async (ctx) => {
    const answers = [ctx.patched("p")];
    void ctx.sleep(1);
    answers.push(ctx.patched("p"));
    await ctx.output(1);
    return [...answers, ctx.patched("p")];
  });
  const cases: [Matching["recorded"], boolean[]][] = [
    [undefined, [true, true, true]],
    [{ keys: ["0/sleep/1"] }, [false, true, true]],
    [{ outputs: 1 }, [false, false, true]],
    [{ answers: 1 }, [false, false, false]],
  ];
  for (const [recorded, expected] of cases) {
    const frames = await start(app, { recorded });
    assert.deepEqual(resultOf(frames), expected);
    assert.deepEqual(resultOf(await start(app, { recorded: { answers: 9 }, memos: memosOf(frames) })), expected);
  }
});

test("an input that no longer decodes, or loses a field to a default, stops the replay", async () => {
  type Parse = (plan: Record<string, number>) => unknown;
  const run = (parse: Parse, memos?: Record<string, string>): Promise<Frame[]> =>
    start(appOf((_ctx, plan) => charge({ ...(plan as object) }), { input: parse as Parser<unknown> }), { memos }, { discount: 500, ignored: 1 });
  const memos = memosOf(await run(({ discount = 0 }) => ({ discount })));
  const required: Parse = () => assert.fail("`currency` is required");
  assert.match(only(await run(required), "done").error ?? "", /does not decode/);
  assert.ok(only(await run(required, memos), "failed").diverged);
  const renames: Parse[] = [({ cents = 0 }) => ({ cents }), ({ cents }) => ({ cents }), ({ cents = 0 }) => ({ discount: cents })];
  for (const parse of renames) {
    const frames = await run(parse, memos);
    assert.match(only(frames, "failed").error, /loses its recorded field `discount`/);
    only(await run(parse, { ...memos, ...memosOf(frames) }), "step");
  }
  const harmless: Parse[] = [({ discount }) => ({ cents: discount, tax: 0 }), ({ discount = 0 }) => ({ euros: discount / 100 }), () => ({})];
  for (const parse of harmless) only(await run(parse, memos), "step");
  const [extended] = signatures(await run(({ discount, tax = 7 }) => ({ discount, tax }), memos));
  assert.deepEqual(extended?.arguments.filter(([, , isOptional]) => isOptional).map(([name]) => name), ["order.tax", "note"]);
});

test("a receiver warns about an unknown field beside a default", async () => {
  type Prices = Record<string, unknown>[];
  const warnings = async (price: object): Promise<string[]> => {
    const parse = (prices: unknown): Prices => (prices as Prices).map(({ amount, code = "USD", currency = code }) => ({ amount, currency }));
    const agent = new Agent(appOf((ctx) => ctx.receive("b", { parse })));
    await agent.start({ ledger: { matching: {} } });
    const frames = await agent.send({ type: "message", request: 1, from: "b", label: "charge", now: 0, payload: encode([price]) });
    only(frames, "done");
    return frames.flatMap((it) => (it.type === "log" ? it.text : []));
  };
  assert.match((await warnings({ amount: 990, unit: "JPY" })).join(), /`charge` has an unknown field: .* `unit` and gives `currency` its default/);
  for (const price of [{}, { currency: "JPY", note: "" }, { code: "JPY", note: "" }]) assert.deepEqual(await warnings({ amount: 990, ...price }), []);
});

test("a replay keeps the verdict on a signal", async () => {
  const run = async (parse?: Parser<unknown>, first?: Frame[]): Promise<Frame[]> => {
    const agent = new Agent(appOf((ctx) => ctx.signal("go", { parse }).catch(() => "caught")));
    await agent.start({ ledger: { matching: first ? { memos: memosOf(first), recorded: { answers: 1 } } : {} } });
    return agent.send({ type: "signal", request: 1, number: 1, now: 0, payload: encode(1) });
  };
  const strict = (): never => assert.fail("too small");
  assert.deepEqual(types(await run(strict, await run())), ["failed"]);
  // An operator who discards the signal turns the disputed memo of the pause into a stored one.
  const paused = await run(strict);
  assert.deepEqual([types(paused), only(paused, "memo").disputed], [["failed"], true]);
  const discarded = await run(strict, paused);
  only(discarded, "listen");
  only(await run(undefined, [...paused, ...discarded]), "listen");
});

test("an app has safe defaults, explicit options win, and an edition is refused", () => {
  const settings = (options: AppOptions, onChange?: "pause" | "report"): unknown[] => {
    const app = new App("test", options);
    const { pausesOnChange } = app.workflow("w", async () => 1, { onChange });
    return [app.manifest()["on_orphan"], app.manifest()["commit"], pausesOnChange];
  };
  assert.deepEqual(settings({}), ["pause", "pipelined", true]);
  assert.deepEqual(settings({ commit: "sync" }, "report"), ["pause", "sync", false]);
  assert.throws(() => settings({ edition: 3 } as AppOptions), /app `\w+` has no option `edition`/);
  assert.throws(() => new App("shop").workflow("order", async () => undefined, { edition: 3 } as never), /workflow `order` has no option/);
  assert.throws(() => settings({ onChange: "stop" as never }), /`onChange` must be/);
});

test("a replay takes its results from a forecast until a request differs", async () => {
  const recorded = signatures(await start(appOf(() => Promise.all([1, 2, 3, 4, 5].map((amount) => charge(amount))))));
  const seen: unknown[] = [];
  const agent = new Agent(
    appOf(async () => {
      for (const amount of [1, 2, 3, 99, 5]) seen.push(await charge(amount));
    }),
  );
  const stem = only(await agent.start({ ledger: { matching: {} } }), "step").key.slice(0, -"1/1".length);
  const { contentType } = encode(1);
  const steps = recorded.map((it, at) => ({ ...it, key: `${stem}${at + 1}`, order: at + 1, content_type: contentType, now: 0, length: 1 }));
  const answer = (request: number): Promise<Frame[]> =>
    agent.send({ type: "result", request, outcome: "ok", order: request, now: 0, payload: encode("sent") });
  await agent.send({ type: "forecast", after: 1, steps: steps.slice(1), payload: { contentType: "", body: Buffer.from("2345") } });
  const frames = [...(await answer(1)), ...(await agent.send()), ...(await answer(4))];
  assert.deepEqual(seen, ["sent", 2, 3, "sent"]);
  assert.deepEqual(frames.flatMap((it) => (it.type === "step" ? [it.call.foreseen] : [])), [true, true, undefined, undefined]);
});

function startCurrent(run: RoleFunction, matching: Matching = {}): Promise<Frame[]> {
  const memos = { "edition/3": "0", ...matching.memos };
  return new Agent(new App("test").role("a", run)).start({ ledger: { matching: { ...matching, memos } } });
}

test("a patch keeps an answer of false, unless it is asked each time", async () => {
  const behind = await startCurrent((ctx) => ctx.sleep(ctx.patched("fee") ? 2 : 1), { recorded: { answers: 1 } });
  const role: RoleFunction = (ctx) => Promise.resolve([ctx.patched("fee"), ctx.patched("fee", { each: true }), ctx.patched("other")]);
  assert.deepEqual(resultOf(await startCurrent(role, { memos: memosOf(behind) })), [false, true, true]);
});

test("the agent's answer to a patch of the protocol holds in a replay and after it", async () => {
  const memos = { "patch/on": "0/0", "patch/off": "4294967295/0" };
  const role: RoleFunction = (ctx) => Promise.resolve([ctx.patched("on"), ctx.patched("off"), ctx.patched("off", { each: true })]);
  for (const matching of [{ memos }, { memos, recorded: { answers: 1 } }]) {
    assert.deepEqual(resultOf(await startCurrent(role, matching)), [true, false, false]);
  }
});

test("waits and timers have signatures, and an aborted timer leaves a memo", async () => {
  const frames = await startCurrent(async (ctx) => {
    const controller = new AbortController();
    const timer = ctx.sleep(5, { signal: controller.signal }).catch(() => undefined);
    controller.abort();
    await timer;
    await ctx.signal("go");
  });
  assert.deepEqual(signatures(frames).map((it) => [it.arguments, it.pauses]), [[[["@duration", 5, true]], true], [[], true]]);
  assert.deepEqual(Object.keys(memosOf(frames)), ["decoded/code", "cancelled/0/sleep/1"]);
});

test("a role repeats the bytes of a bigint that release 0.8.0 has recorded, and otherwise writes JSON", async () => {
  const emitted = async (matching: Matching): Promise<[string, Record<string, string>]> => {
    const frames = await startCurrent((ctx) => ctx.output(2n ** 60n), matching);
    return [only(frames, "output").payload.contentType, memosOf(frames)];
  };
  const [fresh, memos] = await emitted({});
  const recorded = { outputs: 1 };
  assert.deepEqual([fresh, (await emitted({ recorded, memos }))[0]], ["application/json", "application/json"]);
  assert.equal((await emitted({ recorded }))[0], "application/vnd.rekindle.binary");
});
