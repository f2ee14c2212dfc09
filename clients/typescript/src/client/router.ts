/** Chooses the node and the connection for each attempt of a client's gRPC call, and decides whether to retry. */

import { setTimeout as sleep } from "node:timers/promises";

import { after } from "../durations.js";
import { Unavailable, UsageError } from "../errors.js";
import { scope } from "../worker/steps/scope.js";
import { Channel } from "./channel.js";
import { Rejection } from "./rejection.js";
import { type Method, type ReplyOf, type RequestOf, decodeReply, encodeRequest } from "./schema.js";
import type { Settings } from "./settings.js";

const ATTEMPT_TIMEOUT_MS = 10_000;
/** A large request gets the time that it needs at this rate. */
const SLOW_BYTES_PER_MS = 1000;
const MAX_BACKOFF_MS = 500;

export interface CallOptions {
  /** The call waits for a session, so it has no time limit while the cluster is reachable. */
  waits?: boolean;
  signal?: AbortSignal | undefined;
}

/** The connections of one client. */
export class Router {
  readonly #channels = new Map<string, Channel[]>();
  #endpoint: string;
  #next = 0;
  #closed = false;

  constructor(private readonly settings: Settings) {
    this.#endpoint = settings.endpoints[0];
  }

  async unary<M extends Method>(method: M, request: RequestOf<M>, options: CallOptions = {}): Promise<ReplyOf<M>> {
    let last: ReplyOf<M> | undefined;
    for await (const reply of this.#stream(method, () => request, options)) last = reply;
    if (last === undefined) throw new Unavailable(`the node sent no reply to ${method}`);
    return last;
  }

  /** Each attempt calls `request` again, so that it can continue where the last one ended. */
  follow<M extends Method>(method: M, request: () => RequestOf<M>, signal?: AbortSignal): AsyncGenerator<ReplyOf<M>> {
    return this.#stream(method, request, { waits: true, signal });
  }

  async *#stream<M extends Method>(
    method: M,
    request: () => RequestOf<M>,
    { waits, signal }: CallOptions,
  ): AsyncGenerator<ReplyOf<M>> {
    const { timeoutMs, endpoints } = this.settings;
    // The session for which a step waits may need that step's place. A query waits only briefly.
    const place = waits && method !== "Query" ? scope.getStore()?.attempt?.place : undefined;
    let reachedAt = performance.now();
    for (let failures = 1; ; failures += 1) {
      if (signal?.aborted) throw signal.reason;
      const endpoint = this.#endpoint;
      let channel = this.#channel(endpoint);
      const startedAt = performance.now();
      const attempt = new AbortController();
      const abort = (): void => attempt.abort(new Error(`${endpoint} did not answer in time`));
      const body = encodeRequest(method, request());
      const limitMs = Math.min(reachedAt + timeoutMs - startedAt, ATTEMPT_TIMEOUT_MS) + body.length / SLOW_BYTES_PER_MS;
      const clearTimer = waits ? undefined : after(limitMs, abort);
      signal?.addEventListener("abort", abort);
      let rejection: Rejection;
      place?.release();
      try {
        while (channel.isOpening && channel.isFull && !attempt.signal.aborted) {
          await channel.opened(attempt.signal);
          if (channel.isOpen) channel = this.#channel(endpoint);
        }
        for await (const reply of channel.call(method, body, attempt.signal)) {
          yield decodeReply(method, reply);
          if (waits) [reachedAt, failures] = [performance.now(), 1];
        }
        return;
      } catch (error) {
        if (signal?.aborted) throw signal.reason;
        if (!(error instanceof Rejection)) throw error;
        rejection = error;
      } finally {
        place?.retake();
        clearTimer?.();
        signal?.removeEventListener("abort", abort);
      }
      if (this.#closed) throw closedError();
      if (!rejection.isTransient) throw rejection.toError();
      if (waits && performance.now() - startedAt > ATTEMPT_TIMEOUT_MS / 2) reachedAt = performance.now();
      if (!rejection.isThrottled) this.#leave(endpoint, rejection.leader);
      const remainingMs = reachedAt + timeoutMs - performance.now();
      const backoffMs = Math.min(5 * 2 ** failures, MAX_BACKOFF_MS) * (0.5 + Math.random() / 2);
      const waitMs = Math.max(backoffMs, rejection.retryAfterMs ?? 0);
      // The timeout could cut a late attempt short, and so hide this refusal.
      const isRetried = waitMs < remainingMs - (rejection.isThrottled && !waits ? Math.min(1000, timeoutMs / 4) : 0);
      if (isRetried) await sleep(waitMs, undefined, { signal }).catch(() => undefined);
      // This follows the backoff, so that many failing calls do not open a connection each.
      if (!rejection.isThrottled) channel.retire();
      if (isRetried) continue;
      if (rejection.isThrottled) throw rejection.toError();
      throw new Unavailable(
        `no leader answered at ${endpoints.join(", ")} within ${timeoutMs / 1000} s: ${rejection.message}; ` +
          "check REKINDLE_ENDPOINTS, the TLS settings, and that the cluster is running",
      );
    }
  }

  close(): void {
    this.#closed = true;
    for (const channel of [...this.#channels.values()].flat()) channel.close();
  }

  /** Returns a connection with a free stream, or one that may turn out to allow more. */
  #channel(endpoint: string): Channel {
    if (this.#closed) throw closedError();
    const live = (this.#channels.get(endpoint) ?? []).filter((channel) => !channel.hasEnded);
    const channel =
      live.find(({ isOpen, isFull }) => isOpen && !isFull) ??
      live.find(({ isOpening }) => isOpening) ??
      new Channel(endpoint, this.settings);
    this.#channels.set(endpoint, [...new Set([...live, channel])]);
    return channel;
  }

  /** Moves away from a node that failed a call, unless another call has done so. */
  #leave(endpoint: string, leader: string | undefined): void {
    if (this.#endpoint !== endpoint) return;
    if (leader && leader !== endpoint) {
      this.#endpoint = leader;
      return;
    }
    const { endpoints } = this.settings;
    this.#next = (this.#next + 1) % endpoints.length;
    this.#endpoint = endpoints[this.#next] ?? endpoints[0];
  }
}

function closedError(): UsageError {
  return new UsageError("the client is closed");
}
