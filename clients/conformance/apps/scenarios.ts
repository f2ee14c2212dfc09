/** Implements the test scenarios that every SDK must pass, such as messages, steps and timers. scenarios.py specifies each. */

import { App, type Attempt, type Context, OutcomeUnknown, StepTimeout, TerminalError, Timeout } from "rekindle";

import { Job } from "./job.js";

class ConnectionError extends Error {}

export const app = new App("scenarios-typescript", {
  cancelGrace: 50,
  protocol: "scenarios.scr",
  errors: [ConnectionError],
  evictAfter: 100,
  maxRestarts: 3,
  takeover: "1s",
});

async function main(ctx: Context, job: Job): Promise<unknown> {
  const result = await scenarios[job.scenario]?.(ctx, job);
  if (job.scenario !== "signals") {
    await ctx.send("left", "stop");
    await ctx.send("person", "bye");
  }
  return result;
}

async function left(ctx: Context, job: Job): Promise<void> {
  for (let message; (message = await ctx.receive("main")).label === "ping"; ) {
    if (job.scenario === "messages") job.crashPoint("left");
    if (job.scenario === "skipped_receive") await ctx.signal("go");
    await ctx.send("right", "pass", message.payload);
  }
  await ctx.send("right", "stop");
}

async function right(ctx: Context, job: Job): Promise<void> {
  for (let message; (message = await ctx.receive()).label === "pass"; ) {
    await ctx.send("main", "pong", message.payload);
    if (job.scenario === "messages") job.crashPoint("right");
  }
}

app.role("main", main, { input: Job, checkpointEvery: 3 });
app.role("left", left, { input: Job });
app.role("right", right, { input: Job });
app.external("person");

async function ring<T>(ctx: Context, value: T): Promise<T> {
  await ctx.send("left", "ping", value);
  return (await ctx.receive<T>("right")).payload;
}

/** Returns the error of a call, which must be of this class. */
async function failure<E>(call: Promise<unknown>, type: new (...parameters: never[]) => E): Promise<E> {
  const error = await call.then(
    () => new Error("the call succeeded"),
    (thrown: unknown) => thrown,
  );
  if (error instanceof type) return error;
  throw error;
}

const scenarios: Record<string, (ctx: Context, job: Job) => Promise<unknown>> = {
  async messages(ctx, job) {
    const replies = [];
    for (const value of job.value as unknown[]) replies.push(await ring(ctx, value));
    job.crashPoint("main");
    return replies;
  },

  async binary(ctx, job) {
    let data: Uint8Array = new Uint8Array(1 << 20).map((_, index) => index);
    for (let round = 0; round < Number(job.value); round++) data = await ring(ctx, data);
    const part = await ctx.step("slice", () => data.subarray(-300));
    await ctx.output(part);
    job.crashPoint("main");
    return part;
  },

  async steps(ctx, job) {
    const results = [];
    for (const name of "ab") {
      results.push(await ctx.step("effect", () => job.record(name)));
      await ctx.output(name);
      job.crashPoint(name);
    }
    return results;
  },

  async interrupted(ctx, job) {
    const effect = (name: string) => (attempt: Attempt) => {
      job.record(`${name} ${attempt.idempotencyKey}`);
      job.crashPoint(name);
      return "ran";
    };
    const again = await ctx.step("again", effect("again"), { idempotent: true });
    const asked = await ctx.step("asked", effect("asked"), { unknown: () => "looked up" });
    await failure(ctx.step("bare", effect("bare")), OutcomeUnknown);
    return [again, asked, "unknown"];
  },

  async retries(ctx, job) {
    const flaky = ({ idempotencyKey }: Attempt): string => {
      job.record(`flaky ${idempotencyKey}`);
      if (job.firstTime("one") || job.firstTime("two")) throw new ConnectionError("try again");
      return "done";
    };
    const hopeless = (): never => {
      job.record("hopeless");
      throw new ConnectionError("no luck");
    };
    const done = await ctx.step("flaky", flaky, { retry: { on: ConnectionError, initial: 10 } });
    const error = await failure(
      ctx.step("hopeless", hopeless, { retry: { attempts: 2, initial: 10 } }),
      ConnectionError,
    );
    await failure(
      ctx.step("slow", ({ signal }) => job.waitFor("never", signal), { timeout: 50 }),
      StepTimeout,
    );
    job.crashPoint("main");
    return [done, error.message, "timeout"];
  },

  async timers(ctx, job) {
    const before = ctx.now();
    await ctx.step("effect", () => job.record("before"));
    await ctx.sleep(Number(job.value));
    job.crashPoint("main");
    return ctx.now().getTime() - before.getTime();
  },

  async determinism(ctx, job) {
    const values = `${ctx.uuid()} ${ctx.uuid()} ${ctx.random()} ${ctx.now().getTime()}`;
    await ctx.step("effect", () => job.record(values));
    job.crashPoint("main");
    return values;
  },

  async signals(ctx, job) {
    await ctx.send("left", "stop");
    await ctx.send("person", "ask", job.value);
    await failure(ctx.receive("person", { timeout: 50 }), Timeout);
    await ctx.step("effect", () => job.record("reminded"));
    const { payload } = await ctx.receive("person");
    job.crashPoint("main");
    return payload;
  },

  async checkpoints(ctx, job) {
    const seen = (ctx.restored ?? []) as string[];
    while (seen.length < 8) {
      await ctx.checkpoint(seen);
      const token = await ring(ctx, `${ctx.uuid()} ${ctx.random()}`);
      await ctx.step("effect", () => job.record(token));
      await ctx.output(token);
      if ([2, 7].includes(seen.push(token))) job.crashPoint(String(seen.length));
    }
    return { seen, restored: ctx.restored !== undefined };
  },

  async races(ctx, job) {
    const order: string[] = [];
    const branch = async (name: string, after: string): Promise<void> => {
      await ctx.step(name, ({ signal }) => job.waitFor(after, signal).then(() => job.record(name)));
      order.push(name);
      job.firstTime(name);
    };
    job.firstTime("start");
    const deadline = new AbortController();
    await Promise.race([
      ctx.sleep("1h", deadline),
      Promise.all([branch("a", "c"), branch("b", "start"), branch("c", "b")]),
    ]);
    deadline.abort();
    await ring(ctx, order);
    job.crashPoint("main");
    return order;
  },

  async streams(ctx, job) {
    const generate = async (): Promise<void> => {
      await ctx.stream("token");
      if (job.firstTime("one")) throw new ConnectionError("try again");
    };
    await ctx.step("generate", generate, { retry: { initial: 10 } });
    await ctx.step("wait", ({ signal }) => job.waitFor("finish", signal), { idempotent: true });
  },

  async saga(ctx, job) {
    const compensate = (name: string): void => {
      job.record(`undo ${name}`);
      job.crashPoint("undo");
    };
    for (const name of ["first", "second"]) await ctx.step("effect", () => job.record(name), { compensate });
    job.crashPoint("main");
    if (job.value === "fail") throw new TerminalError("out of stock");
    try {
      await ctx.sleep("1d");
    } finally {
      await ctx.cleanup(() => ctx.step("cleanup", () => job.record("cleanup")));
    }
  },

  async stuck(ctx, job) {
    const wait = async (name: string, signal: AbortSignal): Promise<string> => {
      job.record(name);
      await job.waitFor(name, signal);
      return `undo ${name}`;
    };
    const compensate = (line: string): void => void job.record(line);
    const fail = async (): Promise<void> => {
      if (job.value !== "fail") return;
      await ctx.step("trigger", ({ signal }) => job.waitFor("fail", signal));
      throw new TerminalError("out of stock");
    };
    try {
      await Promise.all([
        ctx.step("slow", ({ signal }) => wait("slow", signal), { compensate }),
        ctx.step("hung", ({ signal }) => wait("hung", signal)),
        fail(),
      ]);
    } finally {
      await ctx.cleanup(() => ctx.step("cleanup", () => job.record("cleanup")));
    }
  },

  async broken(ctx, job) {
    await ctx.step("effect", () => job.record("once"));
    if (!job.exists("repaired")) throw new Error("a bug");
    return "repaired";
  },

  async skipped_receive(ctx, job) {
    await ctx.step("effect", () => job.record("first"));
    await ctx.send("left", "ping", 1);
    if (!job.firstTime("started")) await ctx.step("stray", () => job.record("stray"));
    return (await ctx.receive("right")).payload;
  },

  async violation(ctx) {
    await ctx.send("left", "shout");
  },
};
