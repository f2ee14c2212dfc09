/** The errors that leave a step in doubt, and the results that no code takes. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, type Socket, createServer } from "node:net";

import { App, type Context, TerminalError } from "../src/index.js";
import { causeOf } from "../src/worker/steps/misses.js";
import { Agent, type Frame } from "./agent.js";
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

function book(ctx: Context, name: string): Promise<string> {
  return ctx.step(name, () => name, { args: [], compensate: () => undefined });
}

async function refuse(ctx: Context): Promise<never> {
  await ctx.step("refuse", () => undefined, { args: [] });
  throw new Error("sold out");
}

function ignore(): void {
  return undefined;
}

/** Answers the steps in this order, and returns the names of those whose results the role has reported as untaken. */
async function untaken(order: string, run: (ctx: Context) => Promise<unknown>): Promise<string[]> {
  const agent = new Agent(new App("test").role("a", run));
  const frames: Frame[] = [...(await agent.start({ ledger: { extended: true, stops: true, unreceived: true, matching: {} } }))];
  for (const [at, name] of order.split(" ").entries()) {
    const step = frames.find((frame) => frame.type === "step" && frame.name === name);
    assert.ok(step?.type === "step", `\`${name}\` was not requested`);
    frames.push(...(await agent.send({ type: "result", request: step.request, outcome: "ok", order: at + 1, now: 1 })));
  }
  assert.ok(frames.some((frame) => frame.type === "done"));
  return frames.flatMap((frame) => (frame.type === "unreceived" ? [frame.key.split("/")[2] ?? ""] : [])).sort();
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
