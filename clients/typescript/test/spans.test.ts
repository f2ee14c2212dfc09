/** The spans of a role, with a model of `@opentelemetry/api` whose sampler follows the parent. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";

import type { Context } from "../src/index.js";
import type { Api, Span, SpanContext, SpanOptions } from "../src/tracing.js";
import { Agent, appOf, only } from "./agent.js";
import { test } from "./limit.js";

const storage = new AsyncLocalStorage<object>();
const names = new Map([["caller", "caller"]]);
const emitted: string[] = [];

function wrap(context: SpanContext, end?: () => void): Span {
  const ignore = (): void => undefined;
  return { spanContext: () => context, isRecording: () => !!end, setAttribute: ignore, setStatus: ignore, end: end ?? ignore };
}

function startSpan(name: string, { links = [] }: Partial<SpanOptions> = {}, within = api.context.active()): Span {
  const parent = api.trace.getSpan(within)?.spanContext();
  const context = { traceId: parent?.traceId ?? "new", spanId: String(names.size), traceFlags: parent?.traceFlags ?? 1 };
  names.set(context.spanId, name);
  const origin = parent ? `in ${names.get(parent.spanId)}` : `linked to ${links.map((it) => it.context.spanId).join()}`;
  return wrap(context, context.traceFlags ? () => emitted.push(`${name} ${origin}`) : undefined);
}

const api: Api = {
  ROOT_CONTEXT: {},
  SpanKind: { CONSUMER: 4 },
  SpanStatusCode: { ERROR: 2 },
  createTraceState: (text = "") => ({ serialize: () => text }),
  isSpanContextValid: ({ traceId }) => traceId !== "",
  context: { active: () => storage.getStore() ?? {}, with: (context, run) => storage.run(context, run) },
  trace: {
    getTracer: () => ({ startSpan }),
    getSpan: (context) => (context as { span?: Span }).span,
    setSpan: (context, span) => ({ ...context, span }),
    wrapSpanContext: (context) => wrap(context),
  },
};

const project = mkdtempSync(join(tmpdir(), "spans-"));
mkdirSync(join(project, "node_modules/@opentelemetry"), { recursive: true });
writeFileSync(join(project, "node_modules/@opentelemetry/api.js"), "module.exports = globalThis.model;");
Object.assign(globalThis, { model: api, [Symbol.for("opentelemetry.js.api.1")]: { trace: {} } });
process.chdir(project);
after(() => rmSync(project, { recursive: true }));

const app = appOf(async (ctx: Context) => {
  startSpan("before").end();
  await ctx.step("one", () => startSpan("inner").end());
  startSpan("between").end();
  await ctx.step("two", () => 2);
  startSpan("after").end();
  await ctx.call("child");
});
const trace = { traceparent: "00-trace-caller-01", tracestate: "a=1", started: Date.now(), replayed: 0 };

test("a replay emits no span twice", async () => {
  const [first, second] = [new Agent(app), new Agent(app)];
  await first.start({ trace });
  await first.step(1);
  await second.start({ incarnation: 2, recovery: { reason: "crash", cause: "", replay: 1 }, trace: { ...trace, replayed: 1 } });
  await second.send({ type: "result", request: 1, outcome: "ok", order: 1, now: 0 });
  const [, traceId, parent = ""] = only(await second.step(2), "call").trace?.traceparent?.split("-") ?? [];
  assert.deepEqual([traceId, names.get(parent)], ["trace", "recover a"]);
  assert.deepEqual(emitted.splice(0), [
    "role a in caller",
    "before in role a",
    "inner in step one",
    "step one in role a",
    "between in role a",
    "recover a in caller",
    "step two in recover a",
    "after in recover a",
  ]);
});

test("a role that resumes much later starts a linked trace", async () => {
  await new Agent(app).start({ incarnation: 2, trace: { ...trace, started: 0, replayed: 2 } });
  assert.deepEqual(emitted.splice(0), ["resume a linked to caller"]);
});
