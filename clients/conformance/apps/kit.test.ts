/** The TypeScript test kit, used as a user would. It needs the binary, so test_typescript.py runs it. */

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { App, Protocol, SessionCancelled, SessionFailed, TerminalError, current, idempotencyKey, step, testing } from "rekindle";

const DAY_MS = 86_400_000;
const realCalls: string[] = [];
const app = new App("shop", { maxRestarts: 2 });
const refund = app.compensation("refund", (_receipt: string) => realCalls.push("refund"));
const charge = step("charge", (_cents: number) => String(realCalls.push("charge")), { idempotent: true, retry: 3, compensate: refund });

const checkout = app.workflow("checkout", async (ctx, cents: number) => {
  const receipt = await charge(cents);
  const isDelivered = await ctx.signal<boolean>("delivered", { timeout: "3d" });
  if (isDelivered === false) throw new TerminalError("lost");
  return `${receipt}, ${isDelivered ? "delivered" : "overdue"}`;
});

const desk = new App("desk").limit("provider", { rate: "2/s" });
const payOut = desk.workflow("payOut", async (_ctx, cents: number) => -cents);
const ticket = desk.workflow("ticket", (ctx, child: string) => ctx.call(child, 5).catch((error: SessionFailed) => error.message));
const limited = step("limited", () => "paid", { limit: "provider" });
const batch = desk.workflow("batch", (ctx, limit?: string) => ctx.step("all", () => limited(), { limit }).catch((error: Error) => error.message));

test("a mock replaces a child, whose code the test does not need", async () => {
  const double = (cents: number): number => 2 * cents;
  assert.equal(await testing.run(ticket, "desk.payOut", { steps: new Map([[payOut, double]]), strictMocks: true, crash: "everywhere" }), 10);
  const billing = (): never => assert.fail("no funds");
  assert.match(String(await testing.run(ticket, "billing", { steps: { billing }, strictMocks: true })), /failed: .*no funds/);
  assert.equal(await testing.run(ticket, "desk.payOut", { steps: { "desk.payOut": testing.real } }), -5);
  await assert.rejects(testing.run(ticket, "desk.payOut", { steps: { payOut: double } }), /name it "desk.payOut"/);
});

test("a limited step is refused inside a step without its limit", async () => {
  assert.match(await testing.run(batch, undefined), /give `all` the option `limit: "provider"`/);
  assert.equal(await testing.run(batch, "provider"), "paid");
});

test("a step waits for all its limits, each with its key and cost", async () => {
  const metered = new App("metered").limit("provider", { concurrent: 1 }).limit("tokens", { rate: "1/h" });
  const tokens = { name: "tokens", key: (tenant: string) => tenant, cost: (_tenant: string, cost: number) => cost };
  const ask = step("ask", (_tenant: string, _cost: number) => undefined, { limit: ["provider", tokens] });
  const asking = metered.workflow("asking", async (_ctx, cost: number) => {
    const began = Date.now();
    const hours = [];
    for (const tenant of ["ada", "bob", "ada"]) {
      await ask(tenant, cost);
      hours.push(Math.round((Date.now() - began) / 3_600_000));
    }
    return hours;
  });
  assert.deepEqual(await testing.run(asking, 2.5), [0, 0, 3]);
  await assert.rejects(testing.run(asking, NaN), /the cost for limit `tokens` must be a number/);
  assert.throws(() => step("many", () => 1, { limit: ["a", "b", "c", "d", "e"] }), /at most 4/);
  assert.throws(() => step("keyed", () => 1, { limit: ["a"], limitKey: "k" }), /`limitKey` needs the name of one limit/);
});

test("a three-day timeout passes at once, and no crash charges twice", async () => {
  const keys = new Set();
  const steps = new Map([[charge, (cents: number) => `${keys.add(idempotencyKey()).size} x ${cents}`]]);
  const report = await testing.simulate(checkout, 5, { steps, strictMocks: true, crash: "everywhere" });
  assert.deepEqual([report.result, report.elapsedMs, report.crashes], ["1 x 5, overdue", 3 * DAY_MS, 4]);
  assert.deepEqual(realCalls, []);
});

test("signals and cancellations arrive at their simulated time, and compensations have mocks", async () => {
  const refunded: string[] = [];
  const steps = { charge: () => "paid", refund: (receipt: string) => refunded.push(receipt) };
  const signals = [{ name: "delivered", payload: true, after: "2d" }];
  assert.equal(await testing.run(checkout, 5, { steps, signals }), "paid, delivered");
  await assert.rejects(testing.run(checkout, 5, { steps, signals, cancelAfter: "1d" }), SessionCancelled);
  assert.deepEqual([refunded, realCalls], [["paid"], []]);
});

test("a run is cancelled at each step and wait, and the check sees its effects", async () => {
  const paid = new Set<string>();
  const steps = { charge: () => [...paid.add(idempotencyKey() ?? "")].at(-1), refund: (key: string) => paid.delete(key) };
  const seen: [string, number][] = [];
  const check = ({ status }: testing.Outcome): void => {
    seen.push([status, paid.size]);
    paid.clear();
  };
  const { cancellations } = await testing.simulate(checkout, 5, { steps, cancel: "everywhere", check });
  assert.deepEqual(seen, [["completed", 1], ...cancellations.map(() => ["cancelled", 0])]);
  assert.match(cancellations.map(({ point }) => point).join(), /step `charge`.*the signal `delivered`/);
  const failing = ({ point }: testing.Outcome): void => assert.equal(point, undefined);
  await assert.rejects(testing.run(checkout, 5, { steps, cancel: "everywhere", check: failing }), /cancelled while .* step `charge`/);
});

test("a replay at each wait finds a call that differs", async () => {
  let calls = 0;
  const drifting = new App("drift").workflow("main", async (ctx) => {
    await ctx.step(`step ${calls++}`, () => 0);
    await ctx.sleep("1d");
  });
  await assert.rejects(testing.run(drifting, undefined), testing.Nondeterminism);
  await testing.run(drifting, undefined, { replay: false });
});

test("a misspelt mock and a real compensation warn, and do not run in strict mode", async () => {
  const warnings: string[] = [];
  process.on("warning", ({ message }) => warnings.push(message));
  const lost = { steps: { charge: () => "paid" }, signals: { delivered: false } };
  await assert.rejects(testing.run(checkout, 5, { steps: { chrage: () => "" }, strictMocks: true }), testing.UnmockedStep);
  await assert.rejects(testing.run(checkout, 5, { ...lost, strictMocks: true }), /compensation of step `charge` has no mock/);
  await assert.rejects(testing.run(checkout, 5, { mocks: {} } as object), /no option `mocks`/);
  assert.equal(realCalls.length, 0);
  await assert.rejects(testing.run(checkout, 5, lost), (it) => it instanceof SessionFailed && it.cause instanceof TerminalError);
  assert.deepEqual(realCalls.splice(0), ["refund"]);
  assert.match(warnings.join(), /`chrage` matched no step.*real compensation runs/);
});

test("crashes find randomness, a lost loop state and a step that cannot recover", async () => {
  const crash = "everywhere";
  await assert.rejects(testing.run(app.workflow("dice", async () => randomInt(2 ** 40)), 0, { crash }), testing.Nondeterminism);
  const forgetful = app.workflow("forgetful", async (ctx) => {
    let sum = 0;
    for (let round = Number(ctx.restored ?? 0); round < 3; round++) {
      await ctx.checkpoint(round);
      sum += await ctx.step("one", () => 1, { idempotent: true });
    }
    return sum;
  });
  await assert.rejects(testing.run(forgetful, 0, { crash }), /crashes after its event.*without a crash 3/);
  const mail = app.workflow("mail", (ctx) => ctx.step("send", () => "sent"));
  assert.equal((await testing.simulate(mail, 0, { crash })).inconclusive, 1);
  await assert.rejects(testing.run(mail, 0, { crash, strict: true }), /OutcomeUnknown/);
  await assert.rejects(testing.run(mail, 0, { crash: "everywere" }), /does not have/);
});

test("protocols, external roles, children and maps run too", async () => {
  const square = app.map("square", (number: number) => setTimeout(1, number ** 2), { workers: 2, load: () => setTimeout(5) });
  const protocol = new Protocol("global protocol P(role a, role b) { ask(int) from a to b; ok(int) from b to a; }");
  const asking = app.addProtocol("asking", { protocol }).external("b");
  asking.role("a", async (ctx, label: string) => {
    await ctx.send("b", label, 1);
    await ctx.output((await ctx.call(square, [(await ctx.receive<number>("b")).payload, Number(ctx.loaded)])).results);
  });
  const signals = [{ role: "b", name: "ok", payload: 3 }];
  const report = await testing.simulate(asking, "ask", { signals, state: 4, crash: "everywhere", maxCrashes: 4 });
  assert.deepEqual([report.outputs["a"], report.messages[0]], [[[9, 16]], ["a", "b", "ask"]]);
  await assert.rejects(testing.run(asking, "ask"), /`b` must send `ok`/);
  await assert.rejects(testing.run(asking, "tell"), testing.ProtocolViolation);
});

test("the report names the branches that no run took", async () => {
  const protocol = new Protocol("global protocol P(role a, role b) { choice at b { yes() from b to a; } or { no() from b to a; } }");
  const voting = new App("poll").addProtocol("voting", { protocol }).external("b");
  voting.role("a", async (ctx) => (await ctx.receive("b")).label);
  const { untakenBranches } = await testing.simulate(voting, null, { signals: [{ role: "b", name: "yes" }] });
  assert.deepEqual(untakenBranches, ["`b` sends `no` to `a`"]);
});

test("a role may return with an open wait, roll back, or be killed", async () => {
  const racing = app.workflow("racing", (ctx) => Promise.race([ctx.signal("never"), charge(1)]));
  const steps = { charge: () => "paid" };
  assert.equal(await testing.run(racing, 0, { steps, crash: "everywhere" }), "paid");
  const guessing = app.workflow("guessing", (ctx) => ctx.signal("ok", { about: Math.random() }), { deterministic: false });
  assert.equal(await testing.run(guessing, 0, { signals: { ok: 1 }, crash: "everywhere" }), 1);
  const killed = app.workflow("killed", (ctx) => ctx.sleep(1).then(() => ctx.recovery?.reason));
  assert.equal(await testing.run(killed, 0, { kill: ["killed", 1] }), "crash");
});

test("hooks see each failure once, and cannot change the outcome", async () => {
  const seen: string[] = [];
  const observed = new App("observed", { maxRestarts: 3 })
    .aroundStep(({ step, attempt }, next) => next().catch((error) => seen.push(`${step} ${attempt}: ${error}`)))
    .aroundStep(() => Promise.reject(new Error("broken hook")))
    .aroundRole(({ session }, next) => next().catch((error) => seen.push(`${session}: ${error}`)));
  observed.workflow("flaky", async (ctx) => {
    if (!current()?.replaying) seen.push("began");
    const value = await ctx.step("call", ({ attempt }) => (attempt < 2 ? Promise.reject(new Error("busy")) : 7), { retry: 2 });
    if (ctx.incarnation < 3) throw new Error("bug");
    return value;
  });
  const { result, warnings } = await testing.simulate(observed);
  assert.deepEqual([result, warnings], [7, ["a hook threw Error: broken hook"]]);
  assert.deepEqual(seen, ["began", "call 1: Error: busy", "test: Error: bug"]);
});

test("steps with one name have their own mocks", async () => {
  const draft = step("send", () => "drafted");
  const post = step("send", () => "posted");
  const mail = new App("mail").workflow("mail", async () => [await draft(), await post()]);
  const steps = new Map().set(post, () => "mocked").set(draft, testing.real);
  assert.deepEqual(await testing.run(mail, null, { steps, strictMocks: true }), ["drafted", "mocked"]);
  steps.delete(post);
  await assert.rejects(testing.run(mail, null, { steps, strictMocks: true }), testing.UnmockedStep);
});

const QUOTE = `global protocol Quote(role buyer, role seller, role boss external) {
  ask(int) from buyer to seller;
  choice at seller { price(int) from seller to buyer; } or after 1h { late() from seller to buyer; }
  confirm(string) from buyer to boss;
  choice at boss { yes() from boss to buyer; } or { no() from boss to buyer; }
}`;

function buyerService(): App {
  return new App("quote", { protocol: new Protocol(QUOTE) }).role("buyer", async (ctx, count: number) => {
    const offer = await ctx.ask<number>("seller", "ask", count);
    const answer = await ctx.ask("boss", "confirm", offer.label);
    return `${offer.label === "price" ? offer.payload : "late"}, ${answer.label}`;
  });
}

test("a missing role is played, with scripted choices or with all", async () => {
  await assert.rejects(testing.run(buyerService(), 2), /is invalid: the app does not define role `seller` of protocol[^]*play: \{ seller:/);
  await assert.rejects(testing.run(buyerService(), 2, { play: ["seller"] }), /play: \{ seller: \{ price: PAYLOAD/);
  const options: testing.TestOptions = { play: { seller: { price: async ([ask]) => ask?.payload * 10 } } };
  assert.equal(await testing.run(buyerService(), 2, { ...options, choices: { boss: "no" }, crash: "everywhere" }), "20, no");
  const report = await testing.simulate(buyerService(), 2, { ...options, explore: true });
  assert.deepEqual(report.runs.map(({ result }) => result).sort(), ["20, no", "20, yes", "late, no", "late, yes"]);
  assert.deepEqual([report.received["seller"]?.[0]?.payload, report.untakenBranches, report.unexplored], [2, [], []]);
  const check = ({ choices }: testing.Outcome): void => assert.notDeepEqual(choices, { boss: ["no"], seller: ["late"] });
  await assert.rejects(testing.run(buyerService(), 2, { ...options, explore: true, check }), /when the choices are .*late/);
});

test("the apps of several services run together", async () => {
  const seller = new App("quote", { protocol: new Protocol(QUOTE) }).role("seller", async (ctx) => {
    await ctx.send("buyer", "price", (await ctx.receive<number>("buyer")).payload + 1);
  });
  assert.equal(await testing.run(seller, 2, { services: [buyerService()], choices: { boss: "yes" }, crash: "everywhere" }), "3, yes");
});

test("a test sets the time of its tick", async () => {
  const tick = new App("clock").workflow("tick", async (ctx) => ctx.scheduledAt?.toISOString() ?? "none");
  assert.equal(await testing.run(tick, undefined, { scheduledAt: new Date(0), crash: "everywhere" }), "1970-01-01T00:00:00.000Z");
  assert.equal(await testing.run(tick), "none");
  await assert.rejects(testing.run(tick, undefined, { scheduledAt: new Date(NaN) }), /must be a `Date`/);
});
