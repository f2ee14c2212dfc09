/**
 * Implements `App.serve` and `App.run`, which run an app's roles in the caller's process. They are added to `App` here, because the worker
 * and the client depend on `App`.
 */

import { randomInt } from "node:crypto";

import { App } from "../app.js";
import { Client } from "../client/client.js";
import type { ClientOptions } from "../client/options.js";
import { resolveSettings } from "../client/settings.js";
import { milliseconds } from "../durations.js";
import { UsageError } from "../errors.js";
import { creatorOf } from "../manifest.js";
import { Places } from "../worker/transport/places.js";
import { joinEmbedded } from "./embedded.js";
import type { RunOptions, ServeOptions } from "./options.js";
import { describe } from "./registration.js";
import { Service } from "./service.js";

declare module "../app.js" {
  interface App {
    /**
     * Runs the app's roles in this process until the result is closed. It reconnects without limit, and installs no signal
     * handler.
     *
     * A thread renews the lease, so a busy event loop does not lose it. Without a connection, the signals of running
     * steps abort shortly before the app's `takeover`. A protocol file is looked for beside the app's module, in the
     * directory above, in `../src`, and in the working directory.
     *
     * The SDK leaves `console` alone, and reports problems as process warnings. A replay repeats a role's output unless
     * the role checks `current()?.replaying`. An unhandled rejection in a role restarts only that role.
     *
     * @throws ClientError if the cluster refuses the app or the token, or no agent accepts the worker within `timeout`.
     */
    serve(options?: ServeOptions): Promise<Serving>;

    /**
     * Runs one session and its descendants here, and returns its result. With the same `id`, a later call continues that session.
     *
     * @throws SessionError if the session has no result, or pauses.
     */
    run<Input, Result>(workflow: Workflow<Input, Result>, input?: Input, options?: RunOptions): Promise<Result>;
  }
}

declare global {
  interface SymbolConstructor {
    readonly asyncDispose: unique symbol;
  }
}

/** An attached worker, and a client of its cluster. It keeps the process alive. */
export class Serving extends Client {
  readonly #service: Service;
  readonly #stop: () => Promise<void>;
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(options: ClientOptions, service: Service, stop: () => Promise<void>) {
    super(options);
    this.#service = service;
    this.#stop = stop;
    this.runRegistration = service.runRegistration;
  }

  /** @internal */
  attend<T>(id: string, wait: () => Promise<T>): Promise<T> {
    return this.#service.attend(id, wait);
  }

  /** Whether an agent can give this process sessions now, for a readiness probe. */
  get isReady(): boolean {
    return this.problem === undefined;
  }

  /** Why the worker is not ready. */
  get problem(): string | undefined {
    return this.#service.problem;
  }

  /** Lets running steps finish within `grace`, and hands the sessions to other workers. */
  override close(): Promise<void> {
    return (this.#closing ??= this.#stop().finally(() => super.close()));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/** @internal A command that owns the process passes `supervise`, which gets the worker before it attaches. `App.run` passes its id. */
export async function serve(app: App, options: ServeOptions = {}, supervise?: (service: Service) => void, run = 0): Promise<Serving> {
  const { state, version, roles = [], grace = "25s", maxSteps, endpoints, timeout, token, tokenFile, secretFile, tlsDir, ...rest } = options;
  const [misspelt] = Object.keys(rest);
  if (misspelt !== undefined) throw new UsageError(`\`serve\` and \`run\` have no option \`${misspelt}\``);
  if (maxSteps !== undefined && !(Number.isInteger(maxSteps) && maxSteps > 0 && maxSteps < 2 ** 32)) {
    throw new UsageError(`\`maxSteps\` must be a positive integer, but is ${String(maxSteps)}`);
  }
  const places = maxSteps === undefined ? undefined : new Places(maxSteps);
  const graceMs = milliseconds(grace);
  const request = { ...describe(app, version || "default", roles), run };
  const embedded = endpoints === undefined && !process.env["REKINDLE_ENDPOINTS"] ? await joinEmbedded(options, creatorOf(app.origin)) : undefined;
  const access = { timeout, ...(embedded?.access ?? { endpoints, token, tokenFile, secretFile, tlsDir }) };
  let service: Service | undefined;
  const stop = async (): Promise<void> => {
    await service?.stop(graceMs);
    await embedded?.leave();
  };
  try {
    const ownsProcess = supervise !== undefined;
    service = new Service(app, request, resolveSettings(access), { state, places, returnsEveryResult: roles.length > 0 }, ownsProcess);
    supervise?.(service);
    await service.start();
    return new Serving(access, service, stop);
  } catch (error) {
    await stop();
    throw error;
  }
}

App.prototype.serve = function (options) {
  return serve(this.parent ?? this, options);
};

App.prototype.run = async function (workflow, input, options = {}) {
  if (!(workflow instanceof App) || (workflow.parent ?? workflow) !== (this.parent ?? this)) {
    throw new UsageError(`the first argument of \`run\` must be app \`${this.name}\` or one of its workflows`);
  }
  const { id, timeout, delay, sizes, key, priority, debounce, labels, signal, reuse: given, version, ...serving } = options;
  if (typeof version === "object") throw new UsageError("`run` serves every role itself, so its `version` must be a string");
  // Without an input, the call continues the session that has the id.
  const reuse = given ?? (input === undefined ? "existing" : undefined);
  const client = await serve(this.parent ?? this, { ...serving, version }, undefined, randomInt(1, 2 ** 48));
  try {
    const handle = await client.start(workflow, input, { id, timeout, delay, sizes, key, priority, debounce, labels, signal, reuse });
    return await client.attend(handle.id, () => handle.result({ orPaused: true }));
  } finally {
    await client.close();
  }
};
