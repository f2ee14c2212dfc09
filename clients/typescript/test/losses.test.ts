/** The errors that leave a step in doubt, and the results that no code takes. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { type AddressInfo, type Socket, createServer } from "node:net";
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";

import { App, type Attempt, type Context, NotExecuted, TerminalError, idempotencyKey, step } from "../src/index.js";
import { causeOf, factsOf } from "../src/worker/steps/misses.js";
import type { Matching } from "../src/worker/transport/frames.js";
import { Agent, type Frame, appOf, only } from "./agent.js";
import { test } from "./limit.js";

/** Returns the error of a request to a server that refuses, or that handles its first bytes in this way. */
async function fetchFrom(onData: ((socket: Socket) => void) | undefined, signal?: AbortSignal): Promise<unknown> {
  const sockets: Socket[] = [];
  const server = createServer((socket) => sockets.push(socket.on("error", () => undefined).once("data", () => onData?.(socket))));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  if (onData === undefined) await once(server.close(), "close");
  const { fetch } = globalThis as unknown as { fetch: (url: string, options: object) => Promise<unknown> };
  const error = await fetch(`http://127.0.0.1:${port}/`, { method: "POST", signal }).catch((thrown: unknown) => thrown);
  for (const socket of sockets) socket.destroy();
  server.close();
  return error;
}

test("a timeout or a lost connection may have acted, and a refusal has not", async () => {
  const { timeout } = AbortSignal as unknown as { timeout: (ms: number) => AbortSignal };
  assert.equal(causeOf(await fetchFrom((socket) => socket.destroy())), "unsure");
  assert.equal(causeOf(await fetchFrom(() => undefined, timeout.call(AbortSignal, 50))), "unsure");
  assert.equal(causeOf(await fetchFrom(undefined)), "raised");
  const coded = (fields: object): Error => Object.assign(new Error("socket hang up"), fields);
  assert.equal(causeOf(coded({})), "raised");
  assert.equal(causeOf(coded({ code: "ETIMEDOUT", syscall: "connect" })), "raised");
  assert.equal(causeOf(coded({ code: "ENOTFOUND" })), "raised");
  assert.equal(causeOf(coded({ code: 4, metadata: {} })), "unsure");
  assert.equal(causeOf(Object.assign(new TerminalError("failed"), { cause: coded({ code: "ECONNRESET" }) })), "unsure");
  assert.equal(causeOf(new TerminalError("declined")), "terminal");
});

test("a lost connection of a driver or of axios may have acted, and a status is reported", () => {
  class SocketClosedUnexpectedlyError extends Error {}
  class MongoNetworkError extends Error {}
  class MongoServerSelectionError extends Error {}
  const error = (fields: object, message = "failed"): Error => Object.assign(new Error(message), fields);
  const terminated = error({}, "Connection terminated unexpectedly");
  const lost = [
    ...["08006", "40003", "57P01", "PROTOCOL_CONNECTION_LOST", "P1017"].map((code) => error({ code })),
    ...[{ code: "ERR_CANCELED" }, { code: "ERR_BAD_RESPONSE" }, { code: "ERR_BAD_RESPONSE", response: { status: 200 } }].map((it) => error({ isAxiosError: true, ...it })),
    terminated,
    error({ original: terminated }),
    new SocketClosedUnexpectedlyError(),
    new MongoNetworkError(),
  ];
  for (const thrown of lost) assert.equal(causeOf(thrown), "unsure", inspect(thrown));
  for (const fields of [{ status: 504 }, { statusCode: 504 }, { response: { status: 504 } }, { $metadata: { httpStatusCode: 504 } }]) {
    assert.deepEqual(factsOf(error(fields), [], false).errors, [{ refusal: false, status: 504 }]);
  }
  const plain = [
    ...["23505", "08001", "57P03", "ER_DUP_ENTRY", 504].map((code) => error({ code })),
    ...[402, 409, 500, 502, 503].map((status) => error({ isAxiosError: true, code: "ERR_BAD_RESPONSE", response: { status } })),
    error({ cause: terminated }, "Connection terminated due to connection timeout"),
    new MongoServerSelectionError("down", { cause: new MongoNetworkError() }),
    new MongoNetworkError("down", { cause: error({ code: "ECONNREFUSED" }) }),
    new NotExecuted("the provider has no such payment", { cause: error({ status: 504 }) }),
  ];
  for (const thrown of plain) assert.equal(causeOf(thrown), "raised", inspect(thrown));
});

type Send = (url: string, method: string) => Promise<unknown>;

/** Classifies the attempt of a step that replaces the error of its request. Without `onData`, the server refuses. */
async function causeAfter(send: Send, method: string, onData?: (socket: Socket, giveUp: () => void) => void): Promise<unknown> {
  let giveUp = ignore;
  const impatience = new Promise<void>((resolve) => (giveUp = resolve));
  const sockets: Socket[] = [];
  const server = createServer((socket) => sockets.push(socket.on("error", ignore).once("data", () => onData?.(socket, giveUp))));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  if (onData === undefined) await once(server.close(), "close");
  const pay = async (): Promise<never> => {
    await Promise.race([send(url, method).catch(ignore), impatience]);
    throw new Error("the payment has failed");
  };
  const agent = new Agent(appOf((ctx) => ctx.step("pay", pay, { args: [] })));
  await agent.start();
  let frames = await agent.send({ type: "run", request: 1 });
  while (!frames.some(({ type }) => type === "complete")) frames = await agent.send();
  for (const socket of sockets) socket.destroy();
  server.close();
  return only(frames, "complete").failure?.cause;
}

test("an HTTP request without a response may have acted, whichever error the step throws", async () => {
  const { fetch } = globalThis as unknown as { fetch: (url: string, options: object) => Promise<unknown> };
  const senders: Send[] = [
    (url, method) => fetch(url, { method }),
    (url, method) => new Promise((resolve, reject) => request(url, { method }, resolve).on("error", reject).end()),
  ];
  for (const send of senders) {
    assert.equal(await causeAfter(send, "POST", (socket) => socket.destroy()), "unsure");
    assert.equal(await causeAfter(send, "POST", (_socket, giveUp) => giveUp()), "unsure");
    assert.equal(await causeAfter(send, "POST", (socket) => socket.end("HTTP/1.1 402 Payment Required\r\ncontent-length: 0\r\n\r\n")), "raised");
    const gateway = (socket: Socket): unknown => socket.end("HTTP/1.1 504 Gateway Timeout\r\ncontent-length: 0\r\n\r\n");
    assert.equal(await causeAfter(send, "POST", gateway), "unsure");
    assert.equal(await causeAfter(send, "GET", gateway), "raised");
    assert.equal(await causeAfter(send, "POST"), "raised");
    assert.equal(await causeAfter(send, "GET", (socket) => socket.destroy()), "raised");
  }
});

function book(ctx: Context, name: string): Promise<string> {
  return ctx.step(name, () => name, { args: [], compensate: () => undefined });
}

async function refuse(ctx: Context): Promise<never> {
  await ctx.step("refuse", () => undefined, { args: [] });
  throw new Error("sold out");
}

const charge = step("charge", (cents: number) => cents, { compensate: () => undefined });

function ignore(): void {
  return undefined;
}

/** Answers the steps in this order, and returns the names of those whose results the role has reported as untaken. */
async function untaken(order: string, run: (ctx: Context) => Promise<unknown>): Promise<string[]> {
  const frames = await play(order, run);
  assert.ok(frames.some((frame) => frame.type === "done"));
  return frames.flatMap((frame) => (frame.type === "unreceived" ? [frame.key.split("/")[2] ?? ""] : [])).sort();
}

/** Answers the oldest open step of each name in turn, or the latest timer for `sleep`. */
async function play(order: string, run: (ctx: Context) => Promise<unknown>, matching: Matching = {}): Promise<Frame[]> {
  const agent = new Agent(new App("test").role("a", run));
  const frames: Frame[] = [...(await agent.start({ ledger: { matching } }))];
  const answered = new Set<Frame>();
  for (const [at, name] of order.split(" ").entries()) {
    const call = name === "sleep"
      ? frames.filter((frame) => frame.type === "sleep").at(-1)
      : frames.find((frame) => frame.type === "step" && frame.name === name && !answered.has(frame));
    assert.ok(call?.type === "step" || call?.type === "sleep", `\`${name}\` was not requested`);
    answered.add(call);
    const { request } = call;
    frames.push(...(await agent.send(call.type === "sleep" ? { type: "fired", request, now: 1 } : { type: "result", request, outcome: "ok", order: at + 1, now: 1 })));
  }
  return frames;
}

function steps(frames: Frame[]): string {
  return frames.flatMap((frame) => (frame.type === "step" ? [frame.name] : [])).join(" ");
}

test("the bookings beside the rejected member of Promise.all are reported, and later ones are not", async () => {
  const run = async (ctx: Context): Promise<void> => {
    await book(ctx, "before");
    const trip = async (): Promise<void> => {
      await Promise.all([book(ctx, "out"), book(ctx, "back")]);
      await book(ctx, "car");
    };
    await Promise.all([book(ctx, "hotel"), trip(), refuse(ctx)]).catch(ignore);
    await book(ctx, "instead");
  };
  for (const order of ["before hotel out back car refuse instead", "before refuse back out hotel car instead"]) {
    assert.deepEqual(await untaken(order, run), ["back", "car", "hotel", "out"]);
  }
});

test("the loser of a race is reported", async () => {
  const run = async (ctx: Context): Promise<void> => {
    await Promise.race([book(ctx, "grand"), book(ctx, "budget")]);
    await book(ctx, "taxi");
  };
  assert.deepEqual(await untaken("budget grand taxi", run), ["grand"]);
});

test("a role that takes the results reports nothing", async () => {
  assert.deepEqual(await untaken("hotel refuse", (ctx) => Promise.allSettled([book(ctx, "hotel"), refuse(ctx)]).then(ignore)), []);
  assert.deepEqual(await untaken("hotel car", (ctx) => Promise.all([book(ctx, "hotel"), book(ctx, "car")])), []);
  const takesLater = async (ctx: Context): Promise<string> => {
    const hotel = book(ctx, "hotel");
    await Promise.all([hotel, refuse(ctx)]).catch(ignore);
    return await hotel;
  };
  for (const order of ["hotel refuse", "refuse hotel"]) assert.deepEqual(await untaken(order, takesLater), []);
  const pool = async (ctx: Context): Promise<void> => {
    const running = new Set<Promise<unknown>>();
    for (const name of ["a", "b", "c"]) {
      const task: Promise<unknown> = book(ctx, name).then(() => running.delete(task));
      if (running.add(task).size === 2) await Promise.race(running);
      if (name === "b") await book(ctx, "pause");
    }
    await Promise.all(running);
  };
  assert.deepEqual(await untaken("a b pause c", pool), []);
});

test("a booking that the role never awaits is reported", async () => {
  const run = async (ctx: Context): Promise<void> => {
    const hotel = book(ctx, "hotel");
    const payment = charge(1);
    await refuse(ctx).then(() => Promise.all([hotel, payment]), ignore);
  };
  assert.deepEqual(await untaken("hotel charge refuse", run), ["charge", "hotel"]);
});

test("a success is reported with a call that its failed Promise.all has left open", async () => {
  const run = async (ctx: Context): Promise<void> => {
    const mail = (name: string): Promise<void> => ctx.step(name, ignore, { args: [] });
    await mail("before");
    await Promise.all([mail("slow"), mail("sent").then(() => refuse(ctx))]).catch(ignore);
    await mail("after");
  };
  assert.deepEqual(await untaken("before sent refuse after slow", run), ["refuse", "sent"]);
  assert.deepEqual(await untaken("before sent refuse slow after", run), []);
});

function retrying(call: (ctx: Context, round: number) => Promise<unknown>): (ctx: Context) => Promise<void> {
  return async (ctx) => {
    for (const round of [1, 2]) {
      const isLate = (await Promise.race([call(ctx, round), ctx.sleep(5).then(() => "late")])) === "late";
      if (!isLate) return;
    }
  };
}

test("a retry after a timer has won its race waits for the first call", async () => {
  const run = retrying(() => charge(1));
  assert.equal(steps(await play("sleep charge", run)), "charge");
  assert.deepEqual(await untaken("sleep charge", run), []);
  assert.deepEqual(await untaken("sleep sleep charge taxi", (ctx) => run(ctx).then(() => book(ctx, "taxi"))), ["charge"]);
  assert.equal(steps(await play("sleep", retrying((_, round) => charge(round)))), "charge charge");
});

/** Retries a step once around a race, and returns the frames up to the outcome of its one attempt. */
async function hedged(run: (attempt: Attempt) => Promise<string>): Promise<Frame[]> {
  const agent = new Agent(new App("test", { cancelGrace: 1 }).role("a", retrying((ctx) => ctx.step("pay", run, { args: [], idempotent: true }))));
  const first = await agent.start();
  const frames = await agent.send({ type: "run", request: only(first, "step").request }, { type: "fired", request: only(first, "sleep").request, now: 1 });
  while (!frames.some(({ type }) => type === "complete")) frames.push(...(await agent.send()));
  return frames;
}

test("a retry of an idempotent step runs it again under the same key if the first run hangs", async () => {
  const attempts: Attempt[] = [];
  const frames = await hedged((attempt) => (attempts.push(attempt) === 1 ? new Promise(ignore) : Promise.resolve("paid")));
  assert.equal(only(frames, "complete").payload.body.toString(), '"paid"');
  assert.equal(steps(frames), "");
  assert.equal(attempts[0]?.idempotencyKey, attempts[1]?.idempotencyKey);
  assert.ok(attempts[0]?.signal.aborted);
});

test("a provider's refusal of that second run does not fail a first one that is only slow", async () => {
  let finish: ((result: string) => void) | undefined;
  const frames = await hedged(async () => {
    if (finish === undefined) return new Promise((resolve) => (finish = resolve));
    setImmediate(finish, "paid");
    throw new TerminalError("the key is in use");
  });
  assert.equal(only(frames, "complete").outcome, "ok");
});

test("a replay joins only the calls that its first run has joined", async () => {
  const run = retrying(() => charge(1));
  const memo = (await play("sleep", run)).find((frame) => frame.type === "memo" && frame.key.startsWith("retry/"));
  assert.ok(memo?.type === "memo");
  assert.equal(steps(await play("sleep", run, { recorded: { answers: 2 }, memos: { [memo.key]: "" } })), "charge");
  assert.equal(steps(await play("sleep", run, { recorded: { answers: 2 } })), "charge charge");
});

test("a call that may be such a retry stops the role", async () => {
  const calls = [async () => await charge(1), (ctx: Context) => ctx.step("charge", ignore)];
  for (const call of calls) {
    const frames = await play("sleep", retrying(call));
    assert.equal(steps(frames), "charge");
    assert.ok(frames.some((frame) => frame.type === "failed" && frame.diverged && /may have lost a race/.test(frame.error)));
  }
});

test("equal calls stay apart in a pool, and after the role has come back to the first", async () => {
  const pool = async (): Promise<void> => {
    await Promise.race([charge(1), charge(1)]);
    await charge(1);
  };
  assert.equal(steps(await play("charge", pool)), "charge charge charge");
  const patient = async (ctx: Context): Promise<void> => {
    const first = charge(1);
    await Promise.race([first, ctx.sleep(5)]);
    await first;
    await charge(1);
  };
  assert.equal(steps(await play("sleep charge", patient)), "charge charge");
});

test("idempotencyKey works in a closure", async () => {
  const keys: (string | undefined)[] = [];
  const agent = new Agent(new App("test").role("a", (ctx) => ctx.step("pay", (attempt) => void keys.push(idempotencyKey(), attempt.idempotencyKey))));
  await agent.start();
  await agent.send({ type: "run", request: 1 });
  assert.ok(keys[1] !== undefined && keys[0] === keys[1]);
});

test("a checkpoint keeps the inline compensation of a top-level step", async () => {
  const app = new App("test").role("a", async (ctx) => {
    if (ctx.restored === undefined) await charge(1);
    await ctx.checkpoint(true);
    await ctx.sleep(5);
  });
  const first = new Agent(app);
  const { request } = only(await first.start(), "step");
  await first.send({ type: "due" });
  const { payload } = only(await first.send({ type: "result", request, outcome: "ok", order: 1, now: 1 }), "checkpoint");
  const second = new Agent(app);
  await second.send({ type: "restore", payload });
  await second.start();
  assert.equal(only(await second.send({ type: "cancel" }), "step").name, "compensate charge");
});

test("a role is idle again after the warning about a late success", async () => {
  let succeed = (): void => undefined;
  const app = new App("test").role("a", async (ctx) => {
    await ctx.step("pay", () => new Promise<void>((resolve) => (succeed = resolve)), { timeout: 1 }).catch(() => undefined);
    await ctx.sleep("1h");
  });
  const agent = new Agent(app);
  const until = async (type: Frame["type"], frames: Frame[] = []): Promise<Frame[]> => {
    while (!frames.some((frame) => frame.type === type)) frames.push(...(await setTimeout(5).then(() => agent.send())));
    return frames;
  };
  const { request } = only(await agent.start(), "step");
  const { outcome, payload } = only(await until("complete", await agent.send({ type: "run", request })), "complete");
  await agent.send({ type: "result", request, outcome, order: 1, now: 0, payload });
  agent.showsIdle = true;
  await until("idle");
  succeed();
  assert.deepEqual((await until("idle")).map(({ type }) => type), ["log", "idle"]);
});
