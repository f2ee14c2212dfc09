/** Declares the calls with which a role and clients talk to each other outside the protocol, such as signals and callbacks. */

import type { ParseOptions, WaitOptions } from "./context.js";
import type { Duration } from "./durations.js";

export interface Described {
  /** A JSON schema of the value, such as `{ type: "boolean" }`, from which forms are built. The cluster refuses a signal that contradicts it. */
  schema?: object;
}

export interface SignalOptions<T> extends ParseOptions<T>, WaitOptions, Described {
  /**
   * What is being asked, such as the refund to approve. Clients see it as the question's payload, and only a signal that
   * names this question counts, so a repeated click cannot answer the next one.
   */
  about?: unknown;
  /**
   * Saves this state with the wait, as `ctx.checkpoint` does, so that a role with `deterministic: false` can leave its worker
   * meanwhile. The restored role must come back to this call without another one.
   */
  state?: unknown;
}

/** A durable limit on a wait, after which the call returns `undefined`. */
export interface Timed {
  timeout: Duration;
}

/** A request whose client waits for the reply. */
export interface Request<T = unknown> {
  readonly name: string;
  readonly payload: T;
  /**
   * Sends the reply, of at most 512 KiB. The client gets it once no failure can undo it. With `deterministic: false`, that
   * is at the role's next `ctx.checkpoint`, or when it returns.
   */
  reply(value?: unknown): Promise<void>;
  /** Makes the client's call throw `InvalidRequest` with this reason. */
  reject(reason: string): Promise<void>;
}

/** The HTTP request that has delivered a web callback. */
export interface CallbackRequest {
  /** By lower-case name. Cookies are left out. */
  readonly headers: Readonly<Record<string, string>>;
  /** The bytes as they were sent. */
  readonly body: Uint8Array;
  /** The part of the URL after `?`. */
  readonly query: string;
}

export interface CallbackOptions<T> extends ParseOptions<T>, Described {
  /**
   * For links and webhooks: a GET shows a confirmation page, forms are decoded, a body that `parse` rejects does not use up
   * the URL, and a redelivery is acknowledged.
   */
  web?: boolean;
  /** Refuses a request unless it returns true, as for a signature. It must be deterministic. Implies `web`. */
  verify?: (request: CallbackRequest) => boolean | PromiseLike<boolean>;
  /** The question on the confirmation page. */
  prompt?: string;
}

/**
 * A URL to which one HTTP POST can be sent without a token. The role saves no checkpoint until the callback has been
 * received, has timed out or is closed.
 */
export interface Callback<T = unknown> {
  /** Treat it as a secret. Reading it throws `UsageError` if the address of the HTTP API is not known. */
  readonly url: string;
  /** The URL without its scheme and host. */
  readonly path: string;
  /** Set once a web callback has been received over its URL. */
  readonly request?: CallbackRequest;
  /** Returns the body of the POST. After a timeout, the URL is invalid until the next wait. */
  wait(options: WaitOptions & Timed): Promise<T | undefined>;
  wait(options?: WaitOptions): Promise<T>;
  /** Invalidates the URL permanently. */
  close(): void;
}

/** The part of `Context` that talks to clients. A payload that `parse` rejects is logged, and the wait continues. */
export interface Signals {
  /**
   * Returns the payload of the next signal of this name, which a client sends with `handle.send`. Signals may arrive
   * early, and keep their order. A call that is aborted or times out loses none.
   */
  signal<T = unknown>(name: string, options: SignalOptions<T> & Timed): Promise<T | undefined>;
  signal<T = unknown>(name: string, options?: SignalOptions<T>): Promise<T>;

  /** Returns the next request of this name, which a client sends with `handle.request`. */
  request<T = unknown>(name: string, options: Omit<SignalOptions<T>, "about"> & Timed): Promise<Request<T> | undefined>;
  request<T = unknown>(name: string, options?: Omit<SignalOptions<T>, "about">): Promise<Request<T>>;

  /** Opens a callback for a webhook or an approval link. Hand out its `url` in a step, and then `wait` for it. */
  callback<T = unknown>(options?: CallbackOptions<T>): Callback<T>;

  /** Replaces the value that `handle.query` returns, also while the session waits and after it has finished. */
  publish(value: unknown): Promise<void>;

  /** Sets a label by which `client.list` and `session list` find the session. */
  label(key: string, value: string): void;
}
