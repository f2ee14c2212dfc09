/** A value arrives with the types and the shared objects that it left with, and other readers still get plain JSON. */

import assert from "node:assert/strict";

import { type Payload, documentOf } from "../src/codecs/envelope.js";
import * as exact from "../src/codecs/exact.js";
import * as plain from "../src/codecs/plain.js";
import { PayloadError, type RoleFunction } from "../src/index.js";
import { maskSecrets } from "../src/masking.js";
import { Agent, type Frame, type StartFields, appOf, memosOf, only, resultOf } from "./agent.js";
import { test } from "./limit.js";

const ARRIVED = {
  at: new Date(5),
  text: new Date(5).toISOString(),
  tags: new Set(["a", new Date(6), new Set([1])]),
  byName: new Map([["b", [undefined, null]]]),
  byNumber: new Map<string | number, unknown>([[9, new Map()], ["x", 1], [2, new URL("a:b")], ["1", new Date(7)], [-0.5, 0]]),
};
const TYPED = { absent: undefined, ...ARRIVED };
/** What a role that an earlier release has begun is started with. */
const RELEASED: StartFields = { ledger: { matching: { memos: { "edition/3": "0" } } } };

function roundTrip<T>(value: T, options?: plain.EncodeOptions): T {
  return plain.decode(plain.encode(value, options));
}

test("dates, sets, maps and URLs keep their types and their order", () => {
  assert.deepEqual(roundTrip(TYPED), ARRIVED);
  assert.deepEqual([...roundTrip(TYPED).byNumber.keys()], [...TYPED.byNumber.keys()]);
  assert.deepEqual(roundTrip(new Date(1)), new Date(1));
  assert.ok(Number.isNaN(roundTrip(new Date(NaN)).getTime()));
  const converted = { toJSON: () => ({ at: new Date(1), items: [1, 2] }) };
  assert.deepEqual(roundTrip<unknown>([converted, new Date(2)]), [{ at: new Date(1).toISOString(), items: [1, 2] }, new Date(2)]);
  assert.throws(() => plain.encode(new Map<unknown, number>([[1, 1], ["1", 2]])), /same key as a number and as a string/);
});

test("types survive beside big integers and bytes, and in any number", () => {
  const many = Array.from({ length: 3000 }, (_, at) => ({ lines: Array.from({ length: (at * at) % 7 }, () => new Date(at)), tags: new Set([at]) }));
  for (const value of [[5n, new Date(1)], [Buffer.from("a"), new Set([NaN, 5n])], many, [many, 5n], [many, new Float32Array(2)]]) {
    const payload = plain.encode(value);
    assert.ok(payload.contentType.length <= 256);
    assert.deepEqual(plain.decode(payload), value);
  }
});

test("other programs read the same JSON and envelopes as without the types", () => {
  const many = Array.from({ length: 500 }, (_, at) => new Date(at));
  const both = (value: unknown): [Payload, Payload] => [plain.encode(value), plain.encode(value, plain.WITHOUT_TYPES)];
  assert.deepEqual(...(both(TYPED).map(({ body }) => body) as [Buffer, Buffer]));
  const [long] = both(many);
  assert.match(long.contentType, /^application\/json;/);
  assert.deepEqual(JSON.parse(long.body.toString()), JSON.parse(JSON.stringify(many)));
  const [typed, untyped] = both([Buffer.from("a"), TYPED]);
  assert.equal(typed.contentType, untyped.contentType);
  assert.deepEqual(JSON.parse(documentOf(typed.body)), JSON.parse(documentOf(untyped.body)));
  assert.deepEqual(plain.decode({ contentType: "application/json", body: Buffer.from("[[1]] \t\n") }), [[1]]);
});

test("annotations that do not fit their value are refused", () => {
  const shared = [1];
  const { contentType } = plain.encode([shared, shared], { keepsReferences: true });
  for (const text of ["[[1],[2]]", "[]"]) assert.throws(() => plain.decode({ contentType, body: Buffer.from(text) }), PayloadError);
});

test("a parser may expect JSON or the sender's types", () => {
  const payload = plain.encode({ at: new Date(5), byName: new Map([["a", 1]]) });
  const expecting = (type: string) => (value: any): unknown => (assert.equal(typeof value.at, type), value.at);
  assert.equal(plain.decode(payload, expecting("string")), new Date(5).toISOString());
  assert.deepEqual(plain.decode(payload, expecting("object")), new Date(5));
  assert.deepEqual(plain.decode(payload, (value: any) => Object.entries(value.byName)), [["a", 1]]);
  assert.deepEqual(plain.decode(payload, (value) => value), plain.decode(payload));
  assert.throws(() => plain.decode(payload, expecting("number")), PayloadError);
});

test("a role's messages, outputs and child inputs keep their types, unless an earlier release has begun it", async () => {
  const app = appOf(async (ctx) => {
    await ctx.send("b", "m", TYPED);
    await ctx.output(TYPED);
    await ctx.publish(TYPED);
    await ctx.call("child", TYPED);
  });
  const sent = (frames: Frame[]): Payload[] => (["send", "output", "publish", "call"] as const).map((type) => only(frames, type).payload);
  const first = await new Agent(app).start();
  for (const payload of sent(first)) assert.deepEqual(plain.decode(payload), ARRIVED);
  const recorded = { sends: 1, peer: "b" };
  assert.deepEqual(sent(await new Agent(app).start({ ledger: { matching: { memos: memosOf(first), recorded } } })), sent(first));
  for (const fields of [RELEASED, { ledger: { matching: { recorded } } }]) {
    for (const payload of sent(await new Agent(app).start(fields))) assert.deepEqual(payload, plain.encode(TYPED, plain.WITHOUT_TYPES));
  }
});

test("a role that an earlier release has begun returns, streams and signals plain JSON", async () => {
  const value = [TYPED, TYPED];
  const untyped = plain.encode(value, plain.WITHOUT_TYPES);
  const frames = await new Agent(appOf(async (ctx) => (await ctx.stream(value), value))).start(RELEASED);
  assert.deepEqual(only(frames, "stream").payload, untyped);
  assert.deepEqual(resultOf(frames), plain.decode(untyped));
  const signaller = appOf((ctx) => ctx.sendSignal("other", "go", value));
  assert.match(JSON.stringify(only(await new Agent(signaller).start(), "step")), /;types=/);
  assert.doesNotMatch(JSON.stringify(only(await new Agent(signaller).start(RELEASED), "step")), /;types=/);
});

test("an object that a result holds twice comes back as one", async () => {
  const load = () => {
    const all = [{ cents: 100, at: new Date(1) }, { cents: 5, at: new Date(2) }];
    return { all, byId: new Map(all.map((order, at) => [at, order])), first: all[0] };
  };
  const isShared = ({ all, byId, first }: ReturnType<typeof load>): boolean => all[0] === first && byId.get(0) === first && byId.get(1) === all[1];
  const app = appOf(
    async (ctx) => {
      const orders = (ctx.restored as ReturnType<typeof load> | undefined) ?? (await ctx.step("load", load));
      await ctx.checkpoint(orders);
      return orders;
    },
    { checkpointEvery: 1 },
  );
  const [through, restored] = [new Agent(app), new Agent(app)];
  const memos = memosOf(await through.start());
  const first = await through.step(1);
  await restored.send({ type: "restore", payload: only(first, "checkpoint").payload });
  for (const frames of [first, await restored.start({ ledger: { matching: { memos } } })]) {
    assert.deepEqual(resultOf(frames), load());
    assert.ok(isShared(resultOf(frames) as ReturnType<typeof load>));
  }
});

test("sharing changes neither the bytes for digests nor those of other values, and a cycle is still refused", () => {
  const order = { lines: [new Date(1)] };
  assert.deepEqual(exact.encode([order, order]), exact.encode([order, structuredClone(order)]));
  assert.deepEqual(exact.encodeShared([order, structuredClone(order)]), exact.encode([order, order]));
  const nested = exact.decode(exact.encodeShared([order, order.lines, new Set([order])])) as [typeof order, Date[], Set<unknown>];
  assert.ok(nested[0].lines === nested[1] && nested[2].has(nested[0]));
  const cycle: unknown[] = [];
  cycle.push(cycle);
  assert.throws(() => exact.encodeShared(cycle), /contains itself/);
});

test("the agent's mask finds no numeric secret in the numbers of an envelope", () => {
  Object.assign(process.env, { REKINDLE_SECRET_NAMES: "PIN", PIN: "123456" });
  maskSecrets("");
  delete process.env["PIN"];
  const order = { whole: 91234567, part: -0.1234567, other: 5 };
  for (const value of [[order, order], [new Date(1234567), Buffer.alloc(123456)]]) {
    const payload = exact.encodeShared(value);
    assert.ok(!payload.body.includes("123456"));
    assert.deepEqual(exact.decode(payload), value);
  }
  assert.deepEqual(exact.encodeShared(order), exact.encode(order));
});

test("an instance among the args of a closure is compared by its fields", async () => {
  class Money {
    constructor(readonly cents: number) {}
  }
  const signatures = [];
  for (const cents of [3, 3, 4]) {
    const agent = new Agent(appOf((ctx) => ctx.step("pay", () => "paid", { args: [new Money(cents)], idempotent: true })));
    signatures.push(only(await agent.start(), "step").call?.signature);
    assert.equal(resultOf(await agent.step(1)), "paid");
  }
  assert.deepEqual(signatures[0], signatures[1]);
  assert.notDeepEqual(signatures[0], signatures[2]);
});

test("ctx.random and ctx.uuid leave each other's values alone", async () => {
  const draw = async (run: (ctx: Parameters<RoleFunction>[0]) => unknown, fields?: StartFields): Promise<unknown> =>
    resultOf(await new Agent(appOf(async (ctx) => run(ctx))).start(fields));
  assert.equal(await draw((ctx) => (ctx.random(), ctx.uuid())), await draw((ctx) => ctx.uuid()));
  assert.equal(await draw((ctx) => (ctx.uuid(), ctx.random())), await draw((ctx) => ctx.random()));
  // Release 0.9.0 gives these values.
  assert.deepEqual(await draw((ctx) => [ctx.random(), ctx.uuid(), ctx.random()], RELEASED), [0.02700658054777938, "f3d13815-5a80-4b1b-a705-acae170f65ee", 0.1751163567497923]);
});
