/**
 * Routes a role's calls of `Date`, `performance.now`, `process.hrtime`, `Intl.DateTimeFormat`, `AbortSignal.timeout`, `Math.random` and
 * `randomUUID` to its own clock and draws. Other code gets the originals.
 *
 * It takes effect when the SDK is imported, because a module keeps a function that it has copied before.
 */

import crypto from "node:crypto";
import { syncBuiltinESMExports } from "node:module";
import timers from "node:timers/promises";

import { originals, steadyMs, steadyNs } from "../real-time.js";
import { stackFrames } from "../source/sites.js";
import { Deadline, deadlines } from "./replay/deadlines.js";
import { type Sources, scope } from "./steps/scope.js";

/** Tracers and loggers, which a replay need not run in the same way. */
const OBSERVERS = /[\\/]node_modules[\\/](@opentelemetry|@sentry|bunyan|dd-trace|elastic-apm-node|logform|newrelic|pino|prom-client|winston)[\\/]/;
const POLL_INTERVAL_MS = 1000;
/** A look at the stack takes tens of microseconds. After so many calls of a role in a row, the rest of its loop needs none. */
const EXAMINED_CALLS = 64;

let callsInARow = 0;

function roleSources(): Sources | undefined {
  const store = scope.getStore();
  return store?.attempt === undefined ? store?.instance.sources : undefined;
}

/** Returns nothing if the caller gets the real source, as Node itself and a module that is being imported do. */
function findSources(): Sources | undefined {
  const sources = roleSources();
  if (sources === undefined || callsInARow >= EXAMINED_CALLS) return sources;
  const files = stackFrames().map((frame) => frame.getFileName() ?? "");
  const caller = files.slice(files.lastIndexOf(__filename) + 1).find((file) => file !== "") ?? "";
  const isReal = caller.startsWith("node:") || OBSERVERS.test(caller) || files.some((file) => file.startsWith("node:internal/modules/"));
  if (isReal) return undefined;
  if (callsInARow++ === 0) queueMicrotask(() => (callsInARow = 0));
  return sources;
}

function replace<Real extends object>(real: Real, handler: ProxyHandler<Real>): Real {
  const proxy = new Proxy(real, handler);
  originals.set(proxy, real);
  return proxy;
}

/** Gets the arguments of a role's call, and the real method. */
type Reader = (sources: Sources, given: unknown[], real: (...values: unknown[]) => unknown) => unknown;

/** Replaces a method. */
function hook<Owner extends object>(owner: Owner, name: keyof Owner, read: Reader): void {
  const apply = (real: () => unknown, self: unknown, given: unknown[]): unknown => {
    const sources = findSources();
    const call = (...values: unknown[]): unknown => Reflect.apply(real, self, values);
    return sources === undefined ? call(...given) : read(sources, given, call);
  };
  const real = owner[name] as () => unknown;
  Object.assign(owner, { [name]: replace(real, { apply }) });
}

/** How far the latest reading of a replay was behind the real time. */
function replayLagMs(sources: Sources | undefined): number {
  return sources?.isReplaying() ? sources.clock.lagMs : 0;
}

function nanoseconds({ clock }: Sources): bigint {
  const ms = clock.steadyMs("hrtime", Number(steadyNs()) / 1e6);
  return BigInt(Math.floor(ms)) * 1_000_000n + BigInt(Math.floor((ms - Math.floor(ms)) * 1e6));
}

function hookClocks(): void {
  hook(Date, "now", ({ clock }) => clock.unixMs());
  hook(performance, "now", ({ clock }) => clock.steadyMs("performance", steadyMs()));
  hook(process.hrtime, "bigint", nanoseconds);
  hook(process, "hrtime", (sources, [since = [0, 0]]) => {
    const [seconds, rest] = since as [number, number];
    const elapsed = nanoseconds(sources) - BigInt(seconds) * 1_000_000_000n - BigInt(rest);
    return [Number(elapsed / 1_000_000_000n), Number(elapsed % 1_000_000_000n)];
  });
  const present = (): number[] => {
    const sources = findSources();
    return sources === undefined ? [] : [sources.clock.unixMs()];
  };
  globalThis.Date = Date.prototype.constructor = replace(Date, {
    construct: (real, given, target) => Reflect.construct(real, given.length > 0 ? given : present(), target === Date ? real : target) as Date,
    apply: (real) => String(Reflect.construct(real, present())),
  });
}

/** Without a date, a formatter takes the present. */
function hookFormatters(): void {
  const { prototype } = Intl.DateTimeFormat;
  const read: Reader = ({ clock }, [date = clock.unixMs()], real) => real(date);
  hook(prototype, "formatToParts", read);
  const bound = Object.getOwnPropertyDescriptor(prototype, "format")?.get as () => () => string;
  Object.defineProperty(prototype, "format", {
    get(this: Intl.DateTimeFormat): unknown {
      const owner = { format: bound.call(this) };
      hook(owner, "format", read);
      return owner.format;
    },
  });
}

function hookAbortSignals(): void {
  hook(AbortSignal, "timeout", (sources, [ms], real) => {
    if (!Number.isInteger(ms) || Number(ms) < 0) return real(ms);
    const deadline = new Deadline(sources.clock, Number(ms), () => sources.isReplaying());
    return expireBy(deadline, deadline.signal);
  });
  if (!("any" in AbortSignal)) return;
  hook(AbortSignal as { any?: unknown }, "any", (_sources, [signals], real) => {
    const known = Array.isArray(signals) ? signals.flatMap((signal: AbortSignal) => deadlines.get(signal) ?? []) : [];
    const [earliest] = known.sort((one, other) => one.at.getTime() - other.at.getTime());
    const signal = real(signals) as AbortSignal;
    return earliest === undefined ? signal : expireBy(earliest, signal);
  });
}

function expireBy(deadline: Deadline, signal: AbortSignal): AbortSignal {
  deadlines.set(signal, deadline);
  const isAborted = (): boolean => {
    const real = Reflect.get(AbortSignal.prototype, "aborted", signal);
    if (findSources()?.clock !== deadline.clock) return real;
    return deadline.hasPassed() || (real && signal.reason !== deadline.reason);
  };
  const throwIfAborted = (): void => {
    if (isAborted()) throw signal.reason;
  };
  return Object.defineProperties(signal, { aborted: { get: isAborted }, throwIfAborted: { value: throwIfAborted } });
}

/**
 * A rate limiter that sessions share finds that a replay's time has run backwards, and waits for the difference. So a timer that a
 * replay sets ends early if it has passed by the role's clock, and the role waits for nothing else.
 */
function hookTimers(): void {
  const isLate = (delay: unknown): delay is number =>
    typeof delay === "number" && delay > POLL_INTERVAL_MS && replayLagMs(roleSources()) > POLL_INTERVAL_MS;
  const real = setTimeout;
  const poll = (callback: () => void, delay: number): NodeJS.Timeout => {
    const [sources, began] = [roleSources(), steadyMs()];
    const passed = began + delay - replayLagMs(sources);
    const timer: NodeJS.Timeout = real(() => {
      if (steadyMs() < began + delay && (steadyMs() < passed || sources?.hasPendingCalls())) return void timer.refresh();
      sources?.clock.skip(delay);
      callback();
    }, POLL_INTERVAL_MS);
    return timer;
  };
  globalThis.setTimeout = replace(real, {
    apply: (_real, self, given: [(...values: unknown[]) => void, unknown, ...unknown[]]): unknown => {
      const [callback, delay, ...values] = given;
      return isLate(delay) ? poll(() => callback(...values), delay) : Reflect.apply(real, self, given);
    },
  });
  timers.setTimeout = replace(timers.setTimeout, {
    apply: (sleep, self, given: unknown[]): unknown => {
      const [delay, value, options] = given;
      return isLate(delay) && options === undefined ? new Promise((resolve) => poll(() => resolve(value), delay)) : Reflect.apply(sleep, self, given);
    },
  });
}

hookClocks();
hookFormatters();
hookAbortSignals();
hookTimers();
hook(Math, "random", ({ chance }) => chance.random());
hook(crypto, "randomUUID", ({ chance }) => chance.uuid());
hook(crypto.webcrypto, "randomUUID", ({ chance }) => chance.uuid());
syncBuiltinESMExports();
