/** What a step's function captures: a change to it stops the role, and a replay compares it. */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { runInThisContext } from "node:vm";

import { encode } from "../src/codecs/plain.js";
import { operandsOf } from "../src/source/text.js";
import { connectionState } from "../src/connections.js";
import { type RoleFunction, TerminalError, step } from "../src/index.js";
import type { Signature } from "../src/worker/transport/frames.js";
import { Agent, type Frame, type StartFields, appOf, memosOf, only, resultOf, types } from "./agent.js";
import { test } from "./limit.js";
import { pay } from "./prices.js";

const MATCHING = { ledger: { matching: {} } };

class Client extends EventEmitter {
  calls = 0;

  call(): number {
    return (this.calls += 1);
  }
}

class Cart {
  items: number[] = [];
  #total = 0;

  put(cents: number): void {
    this.items.push(cents);
  }

  book(cents: number): void {
    this.#total += cents;
  }

  total(): number {
    return this.#total;
  }
}

const redeem = step("redeem", (cart: { total: number }) => void (cart.total -= 300));

async function afterStep(role: RoleFunction, start: StartFields = MATCHING): Promise<Frame[]> {
  const agent = new Agent(appOf(role));
  await agent.start(start);
  return agent.step(1);
}

test("a change stops the role, however often the function has run without one", async () => {
  const role = (voucher: number): RoleFunction => async (ctx) => {
    const cart = { total: 1000 };
    await ctx.step("redeem", () => void (cart.total -= voucher));
    return cart.total;
  };
  for (let run = 0; run < 10; run += 1) assert.equal(resultOf(await afterStep(role(0))), 1000);
  const frames = await afterStep(role(300));
  assert.match(only(frames, "failed").error, /changed the role's variable `cart` \(`total` was 1000, and is 700\).*--accept-changes/);
  assert.equal(resultOf(await afterStep(role(300), { ledger: { matching: { memos: memosOf(frames) } } })), 700);
});

test("an assignment, a helper's change and a changed argument stop it too", async () => {
  const roles: Record<string, RoleFunction> = {
    receipt: async (ctx) => {
      let receipt: string | undefined;
      await ctx.step("pay", () => void (receipt = "paid"));
      return receipt;
    },
    total: async (ctx) => {
      let total = 0;
      const add = (): number => (total += 1);
      await ctx.step("add", () => add());
    },
    cart: () => redeem({ total: 1000 }),
  };
  for (const [name, role] of Object.entries(roles)) assert.ok(only(await afterStep(role), "failed").error.includes(`variable \`${name}\``));
});

test("a step that assigns while the role runs stops it, and one that only reads does not", async () => {
  for (const assigns of [true, false]) {
    let finish = (): void => undefined;
    const finished = new Promise<void>((resolve) => (finish = resolve));
    const agent = new Agent(
      appOf(async (ctx) => {
        let total = 0;
        const slow = ctx.step("slow", assigns ? () => finished.then(() => (total += 1)) : () => finished.then(() => total));
        total += await ctx.step("quick", () => 5);
        finish();
        await slow;
      }),
    );
    await agent.start(MATCHING);
    await agent.send({ type: "run", request: 1 });
    assert.equal(only(await agent.step(2), "complete").payload.contentType.includes(";changed=total"), assigns);
  }
});

test("a change to an instance of the app's class stops the role, also in a private field or beside another step", async () => {
  for (const method of ["put", "book", "total"] as const) {
    const frames = await afterStep(async (ctx) => {
      const cart = new Cart();
      await ctx.step("use", () => cart[method](300));
    });
    assert.equal(frames.some((frame) => frame.type === "failed" && frame.error.includes("variable `cart`")), method !== "total");
  }
  let finish = (): void => undefined;
  const finished = new Promise<void>((resolve) => (finish = resolve));
  const agent = new Agent(
    appOf(async (ctx) => {
      const cart = new Cart();
      await Promise.all([ctx.step("slow", () => finished.then(() => cart.book(1))), ctx.step("quick", () => 5).then(finish)]);
    }),
  );
  await agent.start(MATCHING);
  await agent.send({ type: "run", request: 1 });
  assert.match(only(await agent.step(2), "complete").payload.contentType, /;changed=cart/);
});

test("a step tells the agent the digests of the neighbours of a captured counter", async () => {
  const called = async (attempt: number, args?: number[]): Promise<(Frame & { type: "step" })["call"]> => {
    const agent = new Agent(
      appOf((ctx) => {
        const counter = attempt;
        return ctx.step("charge", () => counter, { args });
      }),
    );
    return only(await agent.start(MATCHING), "step").call;
  };
  assert.equal((await called(2))?.adjacent?.[0], (await called(1))?.signature?.arguments[0]?.[1] ?? "no digest");
  assert.equal((await called(1000))?.adjacent, undefined);
  assert.equal((await called(2, [2]))?.adjacent, undefined);
});

/** Its classes have no file, like those of Node. */
const library = runInThisContext(`({
  Cache: class {
    #entries = new Map([["a", 1], ["b", 2]]);
    get size() { return this.#entries.size; }
    get(key) { const value = this.#entries.get(key); this.#entries.delete(key); this.set(key, value); return value; }
    set(key, value) { this.#entries.set(key, value); }
    [Symbol.iterator]() { return this.#entries.entries(); }
  },
  Database: class {
    #changes = 0;
    constructor(file) { this.memory = file === ":memory:"; }
    prepare() { return { get: () => ({ changes: this.#changes }), run: () => (this.#changes += 1) }; }
  },
})`, "node:library") as { Cache: new () => Map<string, number>; Database: new (file: string) => { prepare(): { run(): number } } };

test("a change to a library's container or to a database in memory stops the role, and a read or a file does not", async () => {
  const changing: Record<string, RoleFunction> = {
    cache: (ctx) => {
      const cache = new library.Cache();
      return ctx.step("remember", () => void cache.set("a", 5));
    },
    headers: (ctx) => {
      const headers = new globalThis.Headers();
      return ctx.step("sign", () => headers.set("signature", "1"));
    },
    database: (ctx) => {
      const database = new library.Database(":memory:");
      return ctx.step("insert", () => database.prepare().run());
    },
  };
  for (const [name, role] of Object.entries(changing)) assert.ok(only(await afterStep(role), "failed").error.includes(`variable \`${name}\``));
  const harmless = await afterStep((ctx) => {
    const [cache, database] = [new library.Cache(), new library.Database("orders.db")];
    return ctx.step("read", () => Number(cache.get("a")) + database.prepare().run());
  });
  assert.equal(resultOf(harmless), 2);
});

test("the clients of libraries and the variables of the process may change", async () => {
  const effects: string[] = [];
  const frames = await afterStep(async (ctx) => {
    const [client, log] = [new Client(), effects];
    let lazy: Client | undefined;
    return ctx.step("call", () => client.call() + (lazy ??= new Client()).call() + effects.push("a") + log.push("b"));
  });
  assert.equal(resultOf(frames), 5);
});

test("a step may change the fields that a client declares, and the pause for another field masks credentials", async () => {
  class Api {
    key = "";
    #isLoggedIn = false;

    logIn(key: string): boolean {
      this.key = key;
      return this.#isLoggedIn || (this.#isLoggedIn = true);
    }
  }
  connectionState(Api, "#isLoggedIn");
  const logIn = (key: string): Promise<Frame[]> =>
    afterStep((ctx) => {
      const api = new (class extends Api {})();
      return ctx.step("log in", () => api.logIn(key));
    });
  assert.equal(resultOf(await logIn("")), true);
  assert.match(only(await logIn("private-token"), "failed").error, /`key` was a string of 0 characters, and is a string of 13 characters\)/);
});

/** The frames after the first step, in the first run and in a replay. */
async function inBothRuns(role: RoleFunction): Promise<Frame[][]> {
  const [first, replay] = [new Agent(appOf(role)), new Agent(appOf(role))];
  await first.start(MATCHING);
  const { outcome, payload } = only(await first.send({ type: "run", request: 1 }), "complete");
  const result = { type: "result", request: 1, outcome, order: 1, now: 0, payload } as const;
  const frames = await first.send(result);
  await replay.start(MATCHING);
  return [frames, await replay.send(result)];
}

function* take<T>(items: Iterator<T>, count: number): Generator<T> {
  for (let at = 0; at < count; at++) yield items.next().value as T;
}

const peek = step("peek", (items: Iterator<number>): unknown => items.next().value);
const sum = step("sum", (items: Iterable<number>) => [...items].reduce((total, item) => total + item));
const choke = step("choke", (items: Iterator<number>) => Promise.reject(new RangeError(String(items.next().value))));

test("a replay advances an iterator as far as its step did", async () => {
  const uses: [(rows: IterableIterator<number>) => Promise<unknown>, number[]][] = [
    [(rows) => peek(rows), [2, 3]],
    [(rows) => sum(rows), []],
    [(rows) => sum(take(rows, 2)), [3]],
    [(rows) => peek(take(rows, 2)), [2, 3]],
    [(rows) => choke(rows).catch((error: unknown) => assert.ok(error instanceof RangeError)), [2, 3]],
  ];
  for (const [use, rest] of uses) {
    for (const collection of [[1, 2, 3], new Set([1, 2, 3])]) {
      const runs = await inBothRuns(async (_ctx) => {
        const rows = collection.values();
        await use(rows);
        return [...rows];
      });
      assert.deepEqual(runs.map(resultOf), [rest, rest]);
    }
  }
  const drained = await inBothRuns(async (ctx) => {
    const state = { rows: take([1, 2].values(), 2) };
    return [await ctx.step("drain", () => [...state.rows]), [...state.rows]];
  });
  assert.deepEqual(drained.map(resultOf), Array(2).fill([[1, 2], []]));
});

test("a generator that a step has left half read stops the role that uses it again", async () => {
  for (const use of [(rows: Generator<number>) => [...rows], peek]) {
    const runs = await inBothRuns(async () => {
      const rows = take([1, 2, 3].values(), 3);
      await peek(rows);
      return use(rows);
    });
    for (const frames of runs) assert.match(only(frames, "failed").error, /step `peek` .* advanced a generator that the role uses again/);
  }
  const inLoop = await afterStep(async () => {
    const rows = take([1, 2, 3].values(), 3);
    while (!rows.next().done) await peek(rows);
  });
  assert.match(only(inLoop, "failed").error, /changed the role's variable `items`/);
});

test("a closure signs the data that it captures", async () => {
  const signed = async (price: number, varies: string[] = []): Promise<unknown> => {
    const agent = new Agent(
      appOf((ctx) => {
        const [cents, client] = [price, new Client()];
        return ctx.step("charge", () => client.call() + cents, { varies });
      }),
    );
    const signature = only(await agent.start(MATCHING), "step").call?.signature;
    assert.deepEqual(signature?.arguments.map(([name, , isOptional]) => [name, isOptional]), [["cents", true]]);
    assert.deepEqual(signature?.varies ?? [], varies);
    return signature?.arguments[0]?.[1];
  };
  assert.equal(await signed(1000), await signed(1000, ["cents"]));
  assert.notEqual(await signed(1000), await signed(1500));
});

test("an arrow function signs its numbers, however a minifier writes them", async () => {
  const numbers = (text: string): unknown[] => operandsOf(eval(text) as object).filter((it) => typeof it === "number");
  assert.deepEqual(numbers("() => charge(1_000, 0.5, true, undefined, '7')"), [1000, 0.5]);
  assert.deepEqual(numbers("()=>(0,a.b)(1e3,.5,!0,void 0,'7')"), [1000, 0.5]);
  assert.deepEqual(numbers("() => { return charge(1000); }"), []);
  const signed = async (price: number): Promise<unknown> => {
    const agent = new Agent(appOf((ctx) => ctx.step("charge", () => Math.max(price, 1))));
    return only(await agent.start(MATCHING), "step").call?.signature?.arguments.find(([name]) => name.startsWith("constants of its"))?.[1];
  };
  assert.equal(await signed(1000), await signed(1000));
  assert.notEqual(await signed(1000), await signed(1500));
});

test("an arrow function signs the numbers of its own module, and a replay always compares its literals", async () => {
  const signed = async (role: RoleFunction): Promise<Signature | undefined> => {
    const frames = await new Agent(appOf(role)).start({ ledger: { matching: { recorded: { answers: 1 } } } });
    return only(frames, "step").call?.signature;
  };
  const [first, second] = [await signed((ctx) => pay(ctx, 1000, "first")), await signed((ctx) => pay(ctx, 1500, "second"))];
  assert.notDeepEqual(first?.arguments, second?.arguments);
  const literal = await signed((ctx) => ctx.step("charge", () => Math.abs(1000)));
  assert.deepEqual([literal?.arguments.length, literal?.varies ?? []], [1, []]);
});

test("a signal with an unknown field beside a default stops only a role whose code has changed", async () => {
  const parse = (offer: unknown): number => (offer as { rebate?: number }).rebate ?? 0;
  const app = appOf((ctx) => ctx.signal("offer", { parse: (offer) => ({ rebate: parse(offer) }) }));
  const memos = memosOf(await new Agent(app).start({ ledger: { matching: { build: 1 } } }));
  const woken = async (build: number): Promise<Frame[]> => {
    const agent = new Agent(app);
    await agent.start({ ledger: { matching: { build, memos, recorded: {} } } });
    return agent.send({ type: "signal", request: 1, number: 1, now: 0, payload: encode({ discount: 300 }) });
  };
  assert.deepEqual(resultOf(await woken(1)), { rebate: 0 });
  assert.match(only(await woken(2), "failed").error, /ignores `discount` and gives `rebate` its default/);
});

/** Runs two steps and fails the session. Returns the frames that precede the first compensation. */
async function compensating(role: RoleFunction, start: StartFields = MATCHING): Promise<Frame[]> {
  const agent = new Agent(appOf((ctx, input) => Promise.resolve(role(ctx, input)).then(() => Promise.reject(new TerminalError("sold out")))));
  await agent.start(start);
  await agent.step(1);
  await agent.step(2);
  return (await agent.send({ type: "cancel" })).filter(({ type }) => type !== "cancelled");
}

test("a compensation does not run with a variable that has moved on to another call", async () => {
  const roles: Record<string, RoleFunction> = {
    amount: async (ctx) => {
      let amount = 100;
      await ctx.step("deposit", () => amount, { compensate: () => amount });
      amount = 30;
      await ctx.step("fee", () => amount, { compensate: () => amount });
    },
    booking: async (ctx) => {
      let booking: string | undefined;
      for (const hotel of ["a", "b"]) booking = await ctx.step("book", () => hotel, { compensate: () => booking });
    },
  };
  for (const [name, role] of Object.entries(roles)) {
    const frames = await compensating(role);
    assert.deepEqual(types(frames), ["failed"]);
    assert.ok(only(frames, "failed").error.includes(`variable \`${name}\``));
    assert.deepEqual(types(await compensating(role, { ledger: { matching: { memos: memosOf(frames) } } })), ["step"]);
  }
});

test("a compensation may read its own result, a later progress and an extended record", async () => {
  const roles: RoleFunction[] = [
    async (ctx) => {
      for (const hotel of ["a", "b"]) {
        const booking: string = await ctx.step("book", () => hotel, { compensate: () => booking });
      }
    },
    async (ctx) => {
      let booking = "";
      for (const hotel of ["a", "b"]) booking = await ctx.step("book", () => hotel, { compensate: (booking) => booking });
      return ((): string => booking)();
    },
    async (ctx) => {
      let order = { id: 1, status: "new" };
      await ctx.step("charge", () => order.status, { compensate: () => order.id });
      order = { ...order, status: "paid" };
      await ctx.step("ship", () => order.status);
    },
    async (ctx) => {
      let shipped = 0;
      for (const total of [100, 200]) await ctx.step("charge", () => total, { compensate: () => total - shipped });
      shipped += 60;
    },
    async (ctx) => {
      let order: { id: number; parcel?: string } = { id: 1 };
      await ctx.step("charge", () => order.id, { compensate: () => order.id });
      order = { ...order, parcel: await ctx.step("ship", () => "parcel") };
    },
  ];
  for (const role of roles) assert.deepEqual(types(await compensating(role)), ["step"]);
});

const each = step("each", (items: number[], { onItem }: { onItem: (item: number) => void }) => items.forEach(onItem));

test("a change stops the role also in a failed step, in a callback, and if it stores an error, a null or a URL", async () => {
  const roles: Record<string, RoleFunction> = {
    account: (ctx) => {
      const account = { left: 100 };
      return ctx.step("debit", () => Promise.reject(new RangeError(String((account.left -= 60))))).catch(() => account.left);
    },
    total: async () => {
      let total = 0;
      await each([1, 2], { onItem: (item) => void (total += item) });
    },
    problem: async (ctx) => {
      let problem: Error | undefined;
      await ctx.step("check", () => void (problem = new Error("invalid")));
      return problem?.message;
    },
    rows: (ctx) => {
      const rows: unknown[] = [];
      return ctx.step("find", () => rows.push(null));
    },
    page: (ctx) => {
      const page = new URL("http://localhost/?page=1");
      return ctx.step("turn", () => page.searchParams.set("page", "2"));
    },
  };
  for (const [name, role] of Object.entries(roles)) assert.ok(only(await afterStep(role), "failed").error.includes(`variable \`${name}\``));
  const reading = await afterStep(async () => {
    const factor = 2;
    return each([1, 2], { onItem: (item) => item * factor }).then(() => factor);
  });
  assert.equal(resultOf(reading), 2);
});

test("a step that changes an object through an alias stops the role, although that has run meanwhile", async () => {
  for (const price of [7, 0]) {
    let finish = (): void => undefined;
    const finished = new Promise<void>((resolve) => (finish = resolve));
    const agent = new Agent(
      appOf(async (ctx) => {
        const order = { tax: 0, lines: [{ price: 0 }] };
        const slow = ctx.step("slow", () => finished.then(() => order.lines.forEach((line) => Object.assign(line, { price }))));
        order.tax = await ctx.step("quick", () => 5);
        await slow;
      }),
    );
    await agent.start(MATCHING);
    await agent.send({ type: "run", request: 1 });
    await agent.step(2);
    finish();
    assert.equal(only(await agent.send(), "complete").payload.contentType.includes(";changed=order"), price !== 0);
  }
});
