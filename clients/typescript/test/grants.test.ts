/** Attempts that outlast their connection, against a scripted agent. */

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { once } from "node:events";
import { setImmediate } from "node:timers/promises";

import { NO_VALUE } from "../src/codecs/envelope.js";
import { type App, TerminalError } from "../src/index.js";
import { AttemptTable } from "../src/serving/attempts.js";
import { Claims } from "../src/serving/claims.js";
import { Pacer } from "../src/serving/pacing.js";
import { Host } from "../src/worker/host.js";
import { Answer } from "../src/worker/transport/answer.js";
import { frameHead } from "../src/worker/transport/connection.js";
import type { Write } from "../src/worker/transport/frames.js";
import { LEDGER, appOf } from "./agent.js";
import { test } from "./limit.js";

class Connection {
  isOver = false;
  silenceMs = 0;
  readonly #frames: string[] = [];
  readonly #host: Host;
  readonly #claims: Claims;

  constructor(
    private readonly app: App,
    readonly table = new AttemptTable(),
  ) {
    const write: Write = (_id, header, payload) => {
      if (header.type === "unfinished") this.#frames.push(header.started ? "interrupted" : "never ran");
      if (header.type === "complete") this.#frames.push(header.outcome);
      if (header.type === "stream") this.#frames.push(String(payload?.body));
    };
    this.#host = new Host(app, write, { begin: (id, run) => this.#claims.begin(id, run), isDraining: () => table.isDraining });
    this.#claims = new Claims(table, this.#host, this);
  }

  grant(): this {
    this.#claims.receive(1n, { type: "start", session: "s", generation: 1, role: "a", incarnation: 1, seed: "", now: 0, ledger: LEDGER }, NO_VALUE);
    this.#claims.receive(1n, { type: "run", request: 1, grant: "g", takeover_ms: 600_000 }, NO_VALUE);
    return this;
  }

  reconnect(): Connection {
    this.isOver = true;
    this.#host.abandon();
    this.table.expire(this);
    return new Connection(this.app, this.table);
  }

  reclaim(streamed = 0): this {
    this.#claims.receive(0n, { type: "reclaim", instance: 7, attempts: [{ grant: "g", request: 1, streamed }] }, NO_VALUE);
    return this;
  }

  async expect(...frames: string[]): Promise<void> {
    while (this.#frames.length < frames.length) await setImmediate();
    assert.deepEqual(this.#frames, frames);
  }
}

test("an attempt outlasts its connection, and repeats the frames that the agent lacks", async () => {
  const finish = new Answer<void>();
  const app = appOf((ctx) =>
    ctx.step("talk", async ({ signal }) => {
      await ctx.stream(0);
      await finish.promise;
      await ctx.stream(signal.aborted);
    }),
  );
  const first = new Connection(app).grant();
  await first.expect("0");
  const second = first.reconnect().reclaim(1);
  await setImmediate();
  finish.resolve();
  await second.expect("false", "ok");
  await second.reconnect().reclaim().expect("0", "false", "ok");
});

test("a grant that was unread at the end of its connection never runs", async () => {
  let hasRun = false;
  await new Connection(appOf((ctx) => ctx.step("charge", () => (hasRun = true)))).grant().reconnect().reclaim().expect("never ran");
  await setImmediate();
  assert.equal(hasRun, false);
});

test("an attempt is cancelled before its takeover, and has not failed", async () => {
  const began = new Answer<AbortSignal>();
  const app = appOf((ctx) =>
    ctx.step("hang", async ({ signal }) => {
      began.resolve(signal);
      await once(signal, "abort");
      throw new Error("aborted");
    }),
  );
  const first = new Connection(app).grant();
  const signal = await began.promise;
  first.silenceMs = 599_999;
  const second = first.reconnect();
  await once(signal, "abort");
  await second.reclaim().expect("interrupted");
});

test("a failure during a shutdown is an interruption if the step is repeatable or its subprocess got the signal", async () => {
  const cases: [run: () => unknown, idempotent: boolean, frame: string][] = [
    [() => execSync("exit 1"), true, "interrupted"],
    [() => execSync("exit 1"), false, "error"],
    [() => execSync("kill $$"), false, "interrupted"],
    [() => Promise.reject(new TerminalError("declined")), true, "error"],
  ];
  for (const [run, idempotent, frame] of cases) {
    const connection = new Connection(appOf((ctx) => ctx.step("convert", run, { idempotent })));
    connection.table.isDraining = true;
    await connection.grant().expect(frame);
  }
});

test("a large frame waits for the answers to the renewals between its parts", () => {
  const marks: number[] = [];
  let written = 0;
  const pacer: Pacer = new Pacer(
    (bytes) => (written += bytes.length),
    () => marks.push(pacer.mark()),
  );
  pacer.send(Buffer.concat([frameHead(1n, { type: "done" }, 1e6), Buffer.alloc(1e6)]));
  assert.equal(marks.length, 2);
  for (const mark of marks) pacer.confirm(mark);
  assert.ok(written > 1e6);
});
