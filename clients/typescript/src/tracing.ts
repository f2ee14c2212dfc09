/**
 * Provides the active OpenTelemetry span's W3C trace context as headers. `@opentelemetry/api` is loaded only in a process that has
 * registered a tracer provider.
 */

import { createRequire } from "node:module";
import { join } from "node:path";

const REGISTRATION = Symbol.for("opentelemetry.js.api.1");
const PACKAGE = "@opentelemetry/api";

export interface TraceHeaders {
  traceparent?: string;
  tracestate?: string;
}

export interface SpanContext {
  traceId: string;
  spanId: string;
  traceFlags: number;
  isRemote?: boolean;
  traceState?: { serialize(): string };
}

export interface Span {
  spanContext(): SpanContext;
  isRecording(): boolean;
  setAttribute(key: string, value: string): unknown;
  setStatus(status: { code: number; message: string }): unknown;
  end(): void;
}

export interface SpanOptions {
  attributes: Record<string, string | number>;
  kind?: number;
  links?: { context: SpanContext }[];
}

/** The part of `@opentelemetry/api` that the SDK uses, so that apps compile without that package. */
export interface Api {
  ROOT_CONTEXT: object;
  SpanKind: { CONSUMER: number };
  SpanStatusCode: { ERROR: number };
  createTraceState(text?: string): SpanContext["traceState"];
  isSpanContextValid(context: SpanContext): boolean;
  context: { active(): object; with<T>(context: object, run: () => T): T };
  trace: {
    getTracer(name: string): { startSpan(name: string, options: SpanOptions, parent: object): Span };
    getSpan(context: object): Span | undefined;
    setSpan(context: object, span: Span): object;
    wrapSpanContext(context: SpanContext): Span;
  };
}

let loaded: Api | undefined;

export function openTelemetry(): Api | undefined {
  if ((globalThis as Record<symbol, { trace?: unknown } | undefined>)[REGISTRATION]?.trace === undefined) return undefined;
  // All copies of the package share the registration, so any will do.
  for (const from of [__filename, join(process.cwd(), "index.js")]) {
    try {
      return (loaded ??= createRequire(from)(PACKAGE) as Api);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw error;
    }
  }
  return undefined;
}

/** The headers of a span; by default, of the active one. */
export function traceHeaders(span?: Span): TraceHeaders | undefined {
  const api = openTelemetry();
  const context = (span ?? api?.trace.getSpan(api.context.active()))?.spanContext();
  if (context === undefined || !api?.isSpanContextValid(context)) return undefined;
  const flags = context.traceFlags.toString(16).padStart(2, "0");
  return { traceparent: `00-${context.traceId}-${context.spanId}-${flags}`, tracestate: context.traceState?.serialize() };
}
