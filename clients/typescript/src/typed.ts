/**
 * Implements the base classes of the modules that `rekindle protocol codegen --lang typescript` generates. Each protocol state is an object
 * that allows one send or receive, so the type checker verifies a role's order of messages.
 */

import type { RoleFunction } from "./app.js";
import type { Context, Message, ReceiveOptions } from "./context.js";
import { UsageError } from "./errors.js";

/** The return value of a typed role. Only a final state creates it, so a role cannot return early. */
class Done<Result> {
  readonly #result: Result;

  constructor(result: Result) {
    this.#result = result;
  }

  static unwrap<Result>(done: Done<Result>): Result {
    if (!(done instanceof Done)) throw new UsageError("a typed role must return `state.done()` of its final state");
    return done.#result;
  }
}

export type { Done };

/** A message, and the state after it. */
export interface Received<Sender, Label, Payload, Next> {
  readonly sender: Sender;
  readonly label: Label;
  readonly payload: Payload;
  readonly next: Next;
}

/** The messages of a family's members in the order of their indices, and the state after them. */
export interface Gathered<Payload, Next> {
  readonly messages: Message<Payload>[];
  readonly next: Next;
}

/** The session's answer for a patch of the protocol, and the state after it. */
export type Patched<On, Off> = { readonly on: true; readonly next: On } | { readonly on: false; readonly next: Off };

/** Takes independent lanes to their end, for example with `ctx.dispatch`. Only the runtime checks it. */
export type Lanes<Result> = (ctx: Context) => Promise<Result>;

export type WaitFor = Omit<ReceiveOptions<never>, "parse">;

type StateClass<S = State> = new (ctx: Context) => S;

/** A state of a role's protocol. It allows one send or receive, which returns the next state. */
export abstract class State {
  #used = false;

  /** @param ctx For steps, timers, outputs and checkpoints. */
  constructor(readonly ctx: Context) {}

  /** Continues in this state after a restore. It must be the state in which the checkpoint was saved. */
  static restored<S>(this: StateClass<S>, ctx: Context): S {
    if (ctx.restored === undefined)
      throw new UsageError(`\`${this.name}.restored\` needs a role that resumes from a checkpoint`);
    return new this(ctx);
  }

  protected async $send<S>(to: string, label: string, payload: unknown, next: StateClass<S>): Promise<S> {
    await this.#once(() => this.ctx.send(to, label, payload));
    return new next(this.ctx);
  }

  protected async $receive<R>(
    edges: readonly [string, string, StateClass][],
    options: WaitFor | undefined,
  ): Promise<R> {
    const [from, other] = new Set(edges.map(([sender]) => sender));
    const message: Message = await this.#once(() => this.ctx.receive(other === undefined ? from : undefined, options));
    const next = edges.find(([sender, label]) => sender === message.sender && label === message.label)?.[2];
    if (next === undefined)
      throw new UsageError(`unexpected \`${message.label}\` from \`${message.sender}\`: generate the states again`);
    return { ...message, next: new next(this.ctx) } as R;
  }

  protected async $gather<Payload, S>(family: string, next: StateClass<S>): Promise<Gathered<Payload, S>> {
    return { messages: await this.#once(() => this.ctx.gather<Payload>(family)), next: new next(this.ctx) };
  }

  protected async $lanes<Result, S>(run: Lanes<Result>, next: StateClass<S>): Promise<{ result: Result; next: S }> {
    return { result: await this.#once(() => run(this.ctx)), next: new next(this.ctx) };
  }

  protected $patched<On, Off>(name: string, on: StateClass<On>, off: StateClass<Off>): Patched<On, Off> {
    const isOn = this.ctx.patched(name);
    this.#use();
    return isOn ? { on: true, next: new on(this.ctx) } : { on: false, next: new off(this.ctx) };
  }

  /** A type checker cannot see that a state is used twice. */
  #use(): void {
    if (this.#used)
      throw new UsageError(
        `the state \`${this.constructor.name}\` was already used; continue with the one it returned`,
      );
    this.#used = true;
  }

  async #once<T>(call: () => Promise<T>): Promise<T> {
    this.#use();
    try {
      return await call();
    } catch (error) {
      this.#used = false;
      throw error;
    }
  }
}

/** A state in which the protocol has ended for the role. */
export abstract class End extends State {
  /** Wraps the role's result. */
  done(): Done<undefined>;
  done<Result>(result: Result): Done<Result>;
  done(result?: unknown): Done<unknown> {
    return new Done(result);
  }
}

/** Returns the function that turns code for the `initial` state into code for `app.role`. */
export function role<S>(initial: StateClass<S>) {
  return <Input, Result>(run: (start: S, input: Input) => Promise<Done<Result>>): RoleFunction<Input, Result> =>
    async (ctx, input) =>
      Done.unwrap(await run(new initial(ctx), input));
}
