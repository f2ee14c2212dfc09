/**
 * Emits the OpenTelemetry spans for one instance of a role: for its start, its steps' attempts and an error that ends it.
 *
 * A crash loses every open span, and would detach their children from the trace. The span of an instance therefore ends at
 * once, and only marks its start. A step has a span for each attempt that runs, so a replay emits none.
 */

import { maskPreview, maskSecrets } from "../../masking.js";
import { unixMs } from "../../real-time.js";
import { type Api, type Span, type SpanContext, type SpanOptions, type TraceHeaders, traceHeaders } from "../../tracing.js";
import { ANSWERS, type Outcome, type Start } from "../transport/frames.js";

/** After this time or so many answers, a role continues in a new trace that links to the earlier ones. */
const TRACE_MS = 3_600_000;
const TRACE_ANSWERS = 1000;

export interface AttemptSpan {
  /** Runs the step's function with the span active. */
  run<T>(call: () => T): T;
  end(outcome: Outcome, error: string | undefined): void;
}

export class RoleSpans {
  readonly #attributes: SpanOptions["attributes"];
  readonly #origin: SpanContext;
  /** All copies of a voting role run its code, and the first speaks for them. */
  readonly #isFurtherCopy: boolean;
  #anchor: SpanContext;
  #sinceMs: number;
  #answers = 0;
  #recordedAnswers: number;
  #isReplaying: boolean;

  constructor(
    private readonly api: Api,
    app: string,
    private readonly start: Start,
  ) {
    const { session, role, incarnation, recovery, replica, trace } = start;
    this.#attributes = {
      "rekindle.app": app,
      "rekindle.session.id": session,
      "rekindle.role": role,
      "rekindle.incarnation": incarnation,
    };
    const [, traceId = "", spanId = "", flags = "0"] = trace?.traceparent?.split("-") ?? [];
    const traceState = trace?.tracestate ? api.createTraceState(trace.tracestate) : undefined;
    this.#origin = this.#anchor = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true, traceState };
    this.#sinceMs = trace?.traceparent === undefined ? unixMs() : trace.started;
    this.#recordedAnswers = trace?.replayed ?? 0;
    this.#isReplaying = incarnation > 1 || recovery !== undefined;
    this.#isFurtherCopy = Boolean(replica);
    const cause = Object.entries(recovery ?? {}).map(([key, value]) => [`rekindle.recovery.${key}`, value] as const);
    this.#mark(recovery ? "recover" : this.#isReplaying ? "resume" : "role", Object.fromEntries(cause));
  }

  /** Runs the role's code. Its active span is not sampled during a replay, so neither are the spans of that code. */
  run<T>(call: () => T): T {
    const span = this.api.trace.wrapSpanContext(this.#anchor);
    span.spanContext = () =>
      this.#isReplaying || this.#isFurtherCopy ? { ...this.#anchor, traceFlags: 0 } : this.#anchor;
    return this.api.context.with(this.#within(span), call);
  }

  /** Is called before the role's code sees a frame. */
  noteFrame(type: string): void {
    if (ANSWERS.has(type) && this.#recordedAnswers > 0) {
      this.#recordedAnswers -= 1;
    } else if (ANSWERS.has(type) || type === "run") {
      this.#isReplaying = false;
      if (type !== "run") this.#answers += 1;
      if (this.#isLong) this.#mark("continue", {});
    }
  }

  /** Must be called in the scope in which the role called the step. */
  startAttempt(step: string, attempt: number): AttemptSpan {
    const name = maskPreview(step);
    const { api } = this;
    const attributes = { ...this.#attributes, "rekindle.step": name, "rekindle.step.attempt": attempt };
    const span = api.trace.getTracer("rekindle").startSpan(`step ${name}`, { attributes }, this.#within(this.#parent()));
    return {
      run: (call) => api.context.with(this.#within(span), call),
      end(outcome, error) {
        span.setAttribute("rekindle.step.outcome", outcome);
        if (error !== undefined) span.setStatus({ code: api.SpanStatusCode.ERROR, message: maskSecrets(error) });
        span.end();
      },
    };
  }

  /** Emits a span for an error that has ended the role. */
  noteFailure(error: string): void {
    if (this.#isReplaying || this.#isFurtherCopy) return;
    const [tracer, parent] = [this.api.trace.getTracer("rekindle"), this.#within(this.#parent())];
    const span = tracer.startSpan(`fail ${this.start.role}`, { attributes: this.#attributes }, parent);
    span.setStatus({ code: this.api.SpanStatusCode.ERROR, message: maskSecrets(error) });
    span.end();
  }

  forChild(): TraceHeaders | undefined {
    return traceHeaders(this.#parent());
  }

  get #isLong(): boolean {
    return this.#answers >= TRACE_ANSWERS || unixMs() - this.#sinceMs >= TRACE_MS;
  }

  #parent(): Span {
    const active = this.api.trace.getSpan(this.api.context.active());
    return active?.isRecording() ? active : this.api.trace.wrapSpanContext(this.#anchor);
  }

  #within(span: Span): object {
    return this.api.trace.setSpan(this.api.context.active(), span);
  }

  /** Emits the span under which the following ones go. */
  #mark(verb: string, details: SpanOptions["attributes"]): void {
    if (this.#isFurtherCopy) return;
    const { api } = this;
    const options: SpanOptions = { kind: api.SpanKind.CONSUMER, attributes: { ...this.#attributes, ...details } };
    let parent = this.#within(api.trace.wrapSpanContext(this.#anchor));
    if (this.#isLong) {
      const earlier = [...new Set([this.#origin, this.#anchor])].filter((it) => api.isSpanContextValid(it));
      options.links = earlier.map((context) => ({ context }));
      [parent, this.#sinceMs, this.#answers] = [api.ROOT_CONTEXT, unixMs(), 0];
    }
    const span = api.trace.getTracer("rekindle").startSpan(`${verb} ${this.start.role}`, options, parent);
    span.end();
    this.#anchor = span.spanContext();
  }
}
