/** Defines `App`, with which a program declares its workflows, protocol, roles and schedules. */

import { ErrorClasses, type ErrorList } from "./codecs/classes.js";
import { JSON_TYPE } from "./codecs/envelope.js";
import { WITHOUT_TYPES, encode } from "./codecs/plain.js";
import { type ConfinementOptions, splitConfinement } from "./confinement.js";
import type { Compensate, Context } from "./context.js";
import { type Duration, milliseconds } from "./durations.js";
import { pausesOnChangeByDefault } from "./editions.js";
import { AppError } from "./errors.js";
import { type LimitOptions, declareLimit } from "./flow.js";
import type { Hook } from "./hooks.js";
import { type Manifest, creatorOf } from "./manifest.js";
import { type MapFunction, type MapOptions, type MapResult, declareMap } from "./map.js";
import type { Parser } from "./parser.js";
import { Protocol } from "./protocol.js";
import { type Hooks, type ReplicationOptions, splitReplication } from "./replication.js";
import { buildDigest } from "./source/files.js";
import { shortDigest, textOf } from "./source/text.js";

/** The code of a role. Any role may take the session's input. */
export type RoleFunction<Input = unknown, Result = unknown> = (ctx: Context, input: Input) => Promise<Result>;

/** A workflow of an app, for `client.start` and `ctx.call`. */
export interface Workflow<Input = unknown, Result = unknown> extends App {
  /** Carries the types, and has no value. */
  readonly signature?: (input: Input) => Result;
}

/**
 * `T`, in a place from which the compiler does not infer it. TypeScript has `NoInfer` only from 5.4 on.
 *
 * A type parameter that is used with it defaults to `any`, because `start<Receipt>(…)` turns all inference off.
 */
export type Given<T> = [T][T extends unknown ? 0 : never];

/** The options that a workflow does not inherit from its app. */
export type WorkflowOptions = Omit<AppOptions, "errors" | "environment" | "maxQueued">;

/** Where the instances of a role run. */
export interface HostingOptions {
  /** "process" gives each instance its own process. Default: "shared". */
  hosting?: "shared" | "process";
  /** The size of a role's pool on each agent. Default: 1. */
  processes?: number;
}

/** `hosting` and `processes` are the defaults for the app's roles. */
export interface AppOptions extends HostingOptions {
  /** The Scribble file, relative to the app's file. Default: the name plus `.scr`. An app that has only workflows needs none. */
  protocol?: string | Protocol;
  /** Which global protocol of that file, if it has several. */
  globalProtocol?: string;
  /**
   * The error classes that steps throw and roles catch, or their base classes, as in `{ Declined }`. Any other error comes back as
   * `StepError`. A class is recorded under its first key; in an array, under its own name, which a minifier changes.
   */
  errors?: ErrorList;
  /** Cancels a session that has not finished in this time. */
  timeout?: Duration;
  /** How long finished sessions are kept. Default: 7 days. */
  keep?: Duration;
  /** Further sessions are queued. */
  maxConcurrent?: number;
  /** Further sessions with the same `key` are queued. */
  maxConcurrentPerKey?: number;
  /** Further starts are rejected with `QueueFull`. */
  maxQueued?: number;
  /** Restarts of a role without progress before the session pauses. */
  maxRestarts?: number;
  /** Before that pause, restart the role's row of the recovery table from the stable line, and then all roles. */
  widen?: boolean;
  /** With "all-for-one", every failure restarts all roles from the stable line. */
  strategy?: "protocol" | "all-for-one";
  /** A session that waits this long for a timer or signal leaves its worker. 0: never. */
  evictAfter?: Duration;
  /** A worker that cannot stop an instance in this time is killed. */
  abortTimeout?: Duration;
  /** A worker whose event loop is blocked for this long is killed. Default: no limit. */
  stallTimeout?: Duration;
  /** How long a session waits for a silent attached worker that runs a step which must not run twice. Default: 60 seconds. */
  takeover?: Duration;
  /** How long a stopping session waits for a running step that has no compensation. Default: 5 seconds. */
  cancelGrace?: Duration;
  /** A child that a role starts gets its parent's priority, unless the call names one. */
  inheritPriority?: boolean;
  /** Store each message in the Raft log before it is delivered. */
  durableMessages?: boolean;
  /** `false` keeps step arguments, message payloads and inputs of children out of the timeline. */
  recordArguments?: boolean;
  /** Run a session's roles on several agents: `true`, or the label to spread over, such as "zone". */
  spread?: boolean | string;
  /** What happens if a role does not repeat an effect that a rollback could not undo. Default: "pause". */
  onOrphan?: "pause" | "report";
  /** What happens if a replay makes a recorded call with other arguments. With "report", it gets the recorded outcome. Default: "pause". */
  onChange?: "pause" | "report";
  /** After a rollback, how long a new effect waits for other tasks and roles to repeat the kept ones. Default: 5 seconds. */
  claimTimeout?: Duration;
  /** How many earlier checkpoints are kept, for repairs and forks. Default: the last one while it is small, for repairs only. */
  keepCheckpoints?: number;
  /** With "pipelined", a role sees a step's result before it is durable, which saves commits. Default: "pipelined". */
  commit?: "sync" | "pipelined";
  /** Variables for the workers. */
  environment?: Readonly<Record<string, string>>;
}

export interface RoleOptions<Input = unknown> extends HostingOptions, ReplicationOptions, ConfinementOptions {
  /** Checks the session's input. If it throws, the session fails without a retry. */
  input?: Parser<Input>;
  /** Further sessions are queued. */
  maxConcurrent?: number;
  /** The size of a family. A start may give another. */
  count?: number;
  /** What each instance holds of its agent's resources, such as `{ gpu: 1 }`. Implies its own process. */
  resources?: Readonly<Record<string, number>>;
  /** Labels that its agent must have, such as `["ssd", "zone=a"]`. */
  labels?: readonly string[];
  /** Also save at every n-th call of `ctx.checkpoint`, not only when one is due. */
  checkpointEvery?: number;
  /** The time after which a checkpoint is due. Default: one second. */
  checkpointInterval?: Duration;
  /**
   * False frees the role from the determinism rule. After a crash it restarts from its last checkpoint, and the roles that
   * have consumed its later messages roll back.
   */
  deterministic?: boolean;
  /** With "rollback", a role whose replay differs keeps what it now does, and its dependants roll back. */
  onDivergence?: "pause" | "rollback";
  /** Allows the failure of a role that another service owns to roll this one back. */
  acceptRollback?: boolean;
}

export interface ScheduleOptions {
  /** An IANA name. Default: "UTC". */
  timezone?: string;
  /** The sessions' input; it must encode as JSON. */
  input?: unknown;
  /** Whether to skip a tick while the previous session has not finished. Default: "skip". */
  overlap?: "skip" | "allow";
  /** Skips a tick that has not begun to run within this time, which is at least 1 s. */
  maxLate?: Duration;
  /** Identifies the schedule across revisions. Default: its position. */
  name?: string;
  /** The workflow to start, if the app has several. */
  workflow?: App;
}

/** The options of a workflow that are its role's. */
const ROLE_OPTIONS =
  /^(input|memoryBytes|cpu|maxProcesses|openFiles|secrets|resources|labels|standby|replicas|deterministic|(checkpoint|restart|on(?!Orphan|Change))[A-Z]\w*)$/;

/** @internal */
export interface Role extends Hooks {
  readonly run: RoleFunction;
  readonly input: Parser<unknown> | undefined;
  readonly checkpointEvery: number | undefined;
  /** It cannot replay, so it saves at each `ctx.checkpoint` while its state is small. */
  readonly savesEveryRound: boolean;
  readonly isNondeterministic: boolean;
  /** A replay may do something else than the first run. */
  readonly mayDiverge: boolean;
}

/**
 * Workflows, or a protocol and the code of its roles, or both. An app's file exports one.
 *
 * ```ts
 * export const app = new App("greet", { protocol: "greet.scr" });
 * app.role("host", async (ctx, name: string) => { ... });
 * ```
 */
export class App {
  /** @internal The roles that have code here. */
  readonly roles = new Map<string, Role>();
  /** @internal */
  readonly errors: ErrorClasses;
  /** @internal */
  readonly pausesOnChange: boolean;
  /** @internal */
  readonly compensations: Map<string, Compensate<never>>;
  /** @internal */
  readonly limits: Map<string, object>;
  /** @internal */
  readonly cancelGraceMs: number;
  /** @internal */
  readonly inheritsPriority: boolean;
  /** @internal */
  readonly recordsArguments: boolean;
  /** @internal By their names within the app. */
  readonly workflows = new Map<string, App>();
  /** @internal */
  readonly stepHooks: Hook[];
  /** @internal */
  readonly roleHooks: Hook[];
  /** @internal Its stack leads to the app's file. */
  readonly origin = new Error();
  /** `undefined` for a workflow without a protocol. */
  #protocol: string | Protocol | undefined;
  #codeDigest: number | undefined;
  readonly #settings: object;
  readonly #hosting: HostingOptions;
  readonly #roleSettings = new Map<string, object>();
  readonly #includes: object[] = [];
  readonly #schedules: object[] = [];

  /** @param name 1 to 64 letters, digits, `-`, `_` or `.`. */
  constructor(
    readonly name: string,
    options: AppOptions = {},
    /** @internal The app of which this one is a workflow. */
    readonly parent?: App,
  ) {
    if (typeof name !== "string" || !/^[\w.-]{1,64}$/.test(name)) {
      throw new AppError(
        `${JSON.stringify(name)} is not an app name: use 1 to 64 letters, digits, \`-\`, \`_\` or \`.\``,
      );
    }
    const { protocol, globalProtocol, errors = [], timeout, keep, evictAfter, abortTimeout, spread, ...limits } = options;
    const { maxConcurrent, maxQueued, maxRestarts, durableMessages, environment, hosting, processes, ...others } = limits;
    const { cancelGrace = parent?.cancelGraceMs ?? 5000, stallTimeout, recordArguments, maxConcurrentPerKey, ...ledger } = others;
    const { claimTimeout, keepCheckpoints, takeover, inheritPriority, widen, strategy, ...policies } = ledger;
    // A workflow inherits what it does not set.
    const { onOrphan = parent ? undefined : "pause", onChange, commit = parent ? undefined : "pipelined", ...rest } = policies;
    rejectUnknown(`${parent ? "workflow" : "app"} \`${name}\``, rest);
    for (const [option, value] of Object.entries({ onOrphan, onChange })) {
      if (value !== undefined && value !== "pause" && value !== "report") {
        throw new AppError(`\`${option}\` must be "pause" or "report", but is ${JSON.stringify(value)}`);
      }
    }
    this.pausesOnChange = onChange === undefined ? (parent?.pausesOnChange ?? pausesOnChangeByDefault()) : onChange === "pause";
    this.cancelGraceMs = milliseconds(cancelGrace);
    this.inheritsPriority = inheritPriority ?? parent?.inheritsPriority ?? false;
    const inherited = parent ? parent.#hosting : {};
    this.#hosting = { hosting: hosting ?? inherited.hosting, processes: processes ?? inherited.processes };
    this.#protocol = protocol ?? `${name}.scr`;
    if (parent) this.name = `${parent.name}.${name}`;
    this.errors = (parent?.errors ?? new ErrorClasses(() => this.codeDigest())).list(errors);
    this.stepHooks = parent?.stepHooks ?? [];
    this.roleHooks = parent?.roleHooks ?? [];
    this.limits = parent?.limits ?? new Map();
    this.compensations = parent?.compensations ?? new Map();
    this.recordsArguments = recordArguments ?? parent?.recordsArguments ?? true;
    this.#settings = {
      global_protocol: globalProtocol,
      timeout_ms: optionalMs(timeout),
      keep_ms: optionalMs(keep),
      evict_after_ms: optionalMs(evictAfter),
      abort_timeout_ms: optionalMs(abortTimeout),
      stall_timeout_ms: optionalMs(stallTimeout),
      takeover_ms: optionalMs(takeover),
      max_concurrent: integer("maxConcurrent", maxConcurrent),
      max_concurrent_per_key: integer("maxConcurrentPerKey", maxConcurrentPerKey),
      max_queued: integer("maxQueued", maxQueued, 0),
      max_restarts: integer("maxRestarts", maxRestarts, 0),
      widen,
      strategy,
      durable_messages: durableMessages,
      record_arguments: recordArguments,
      on_orphan: onOrphan,
      claim_timeout_ms: optionalMs(claimTimeout),
      keep_checkpoints: integer("keepCheckpoints", keepCheckpoints, 0),
      spread: spread === true ? "host" : spread === false ? undefined : spread,
      commit,
      environment,
    };
  }

  /**
   * Declares a session with one role and no protocol. Clients and `ctx.call` start it by the result, or as "APP.NAME".
   *
   * @param name Letters, digits, `-` or `_`.
   */
  workflow<Input = unknown, Result = unknown>(
    name: string,
    run: RoleFunction<Input, Result>,
    options: Omit<WorkflowOptions, "protocol" | "globalProtocol"> & Omit<RoleOptions<Input>, "count"> = {},
  ): Workflow<Input, Result> {
    const entries = Object.entries(options);
    const ofRole = Object.fromEntries(entries.filter(([key]) => ROLE_OPTIONS.test(key)));
    const workflow = this.addProtocol(name, Object.fromEntries(entries.filter(([key]) => !ROLE_OPTIONS.test(key))));
    workflow.#protocol = undefined;
    return workflow.role(name, run, ofRole);
  }

  /**
   * Declares a workflow that applies a function to each item in a pool of processes. With `batch`, the function takes an
   * array of items and returns one result for each. It may run more than once for an item. Items and results must encode as
   * JSON.
   *
   * @param name Also names the family of workers: letters, digits or `_`.
   */
  map<Item, Result, Model = undefined, Input = readonly Item[]>(
    name: string,
    run: MapFunction<Item[], ArrayLike<Result>, Model>,
    options: MapOptions<Input, Item, Model> & { batch: number },
  ): Workflow<Input, MapResult<Item, Result>>;
  map<Item, Result, Model = undefined, Input = readonly Item[]>(
    name: string,
    run: MapFunction<Item, Result, Model>,
    options?: MapOptions<Input, Item, Model> & { batch?: undefined },
  ): Workflow<Input, MapResult<Item, Result>>;
  map(name: string, run: MapFunction<never, unknown, never>, options: MapOptions<never, unknown, unknown> = {}): App {
    return declareMap(this, name, run as MapFunction<unknown, unknown, unknown>, options as MapOptions);
  }

  /** Adds a workflow with several roles, which is started as "APP.NAME". Declare its roles on the result. */
  addProtocol(name: string, options: WorkflowOptions = {}): App {
    if (this.parent) throw new AppError(`\`${this.name}\` is a workflow itself: declare \`${name}\` on its app`);
    if (typeof name !== "string" || !/^[\w-]{1,64}$/.test(name)) {
      throw new AppError(`${JSON.stringify(name)} is not a workflow name: use 1 to 64 letters, digits, \`-\` or \`_\``);
    }
    if (this.workflows.has(name)) throw new AppError(`app \`${this.name}\` declares the workflow \`${name}\` twice`);
    const workflow = new App(name, options, this);
    this.workflows.set(name, workflow);
    return workflow;
  }

  /**
   * Declares the code of a role. The first declared role returns the session's result.
   *
   * Throwing `TerminalError` fails the session. Any other error restarts the role, and after `maxRestarts` pauses the
   * session.
   */
  role<Input = unknown>(name: string, run: RoleFunction<Input>, options: RoleOptions<Input> = {}): this {
    if (typeof run !== "function") {
      throw new AppError(
        `role \`${name}\` needs a function: write \`app.role("name", async (ctx, input) => …, options)\``,
      );
    }
    const { hosting = this.#hosting.hosting, processes = this.#hosting.processes, labels, ...others } = options;
    const { input, maxConcurrent, count, checkpointEvery, checkpointInterval, resources, ...remaining } = others;
    const { deterministic, onDivergence, acceptRollback, ...replication } = remaining;
    const confinement = splitConfinement(replication);
    const { keys, hooks, rest } = splitReplication(confinement.rest);
    rejectUnknown(`role \`${name}\``, rest);
    this.#declare(name, {
      hosting,
      processes: integer("processes", processes),
      max_concurrent: integer("maxConcurrent", maxConcurrent),
      count: integer("count", count),
      resources,
      labels,
      checkpoint_interval_ms: optionalMs(checkpointInterval),
      deterministic,
      on_divergence: onDivergence,
      accept_rollback: acceptRollback || undefined,
      ...confinement.keys,
      ...keys,
    });
    integer("checkpointEvery", checkpointEvery);
    const isNondeterministic = deterministic === false;
    const savesEveryRound = isNondeterministic && (checkpointEvery ?? checkpointInterval) === undefined;
    const mayDiverge = isNondeterministic || onDivergence === "rollback";
    this.roles.set(name, { run: run as RoleFunction, input, checkpointEvery, savesEveryRound, isNondeterministic, mayDiverge, ...hooks });
    return this;
  }

  /** Declares a role, or a family of `count` roles, without code. Clients send its messages with `signal`. */
  external(name: string, { count }: { count?: number } = {}): this {
    this.#declare(name, { external: true, count: integer("count", count) });
    return this;
  }

  /**
   * Takes roles from another app file or executable, which may be in another language.
   *
   * @param file Relative to the app's file.
   * @param roles Default: all of its roles that this app does not declare.
   */
  include(file: string, roles?: readonly string[]): this {
    this.#includes.push({ file, roles });
    return this;
  }

  /**
   * Starts a session at each tick.
   *
   * @param cron Five fields, or six with seconds first.
   */
  schedule(cron: string, options: ScheduleOptions = {}): this {
    if (this.parent) {
      this.parent.schedule(cron, { ...options, workflow: this });
      return this;
    }
    const { name = `schedule-${this.#schedules.length + 1}`, timezone, input, overlap, maxLate, workflow, ...rest } = options;
    rejectUnknown(`schedule "${cron}"`, rest);
    let hasIntegers = false;
    const { contentType, body } = encode(input ?? null, { ...WITHOUT_TYPES, hasReleasedIntegers: () => (hasIntegers = true) });
    if (contentType !== JSON_TYPE || hasIntegers) {
      throw new AppError(`schedule "${cron}": the input must be JSON, without bytes, arrays, non-finite numbers or integers from 2^53 on; pass those as strings`);
    }
    this.#schedules.push({
      name,
      cron,
      timezone,
      overlap,
      max_late_ms: maxLate === undefined ? undefined : milliseconds(maxLate),
      workflow: workflow?.parent && workflow.name.slice(this.name.length + 1),
      input: (JSON.parse(body.toString()) as unknown) ?? undefined,
    });
    return this;
  }

  /** Declares a limit for the steps that name it with `limit`. It holds across all sessions and agents. */
  limit(name: string, options: LimitOptions): this {
    if (this.limits.has(name)) throw new AppError(`app \`${this.name}\` declares the limit \`${name}\` twice`);
    this.limits.set(name, declareLimit(name, options ?? {}));
    return this;
  }

  /** Names a compensation, so that a checkpoint or a later process can refer to it. Returns `compensate`, to pass to `ctx.step`. */
  compensation<T>(name: string, compensate: Compensate<T>): Compensate<T> {
    if (this.compensations.has(name))
      throw new AppError(`app \`${this.name}\` declares the compensation \`${name}\` twice`);
    this.compensations.set(name, compensate);
    return compensate;
  }

  /** Wraps each attempt that really runs, of any step of the app. The first hook is the outermost. */
  aroundStep(hook: Hook): this {
    this.stepHooks.push(checkHook(hook));
    return this;
  }

  /** Wraps each run of a role's function. The hook sees no error for an eviction, a cancellation or a repeated failure. */
  aroundRole(hook: Hook): this {
    this.roleHooks.push(checkHook(hook));
    return this;
  }

  /** @internal The role whose return value is the session's result. */
  get resultRole(): string | undefined {
    return [...this.roles.keys()][0];
  }

  /** @internal Changes with the app's code. */
  codeDigest(): number {
    if (this.#codeDigest !== undefined) return this.#codeDigest;
    const roles = [this, ...this.workflows.values()].flatMap((app) => [...app.roles.values()]);
    return (this.#codeDigest = shortDigest([buildDigest(creatorOf(this.origin) ?? ""), ...roles.map(({ run }) => textOf(run))].join()));
  }

  /** @internal Describes the app for the cluster. */
  manifest(command?: readonly string[]): Manifest {
    const workflows = [...this.workflows].map(([name, it]) => [name, { ...it.#protocolKeys(), ...it.#settings }]);
    const hasProtocol = workflows.length === 0 || this.#roleSettings.size > 0 || this.#includes.length > 0;
    return {
      name: this.name,
      command,
      ...(hasProtocol && this.#protocolKeys()),
      ...this.#settings,
      include: this.#includes,
      schedules: this.#schedules,
      limits: this.limits.size > 0 ? Object.fromEntries(this.limits) : undefined,
      workflows: workflows.length > 0 ? Object.fromEntries(workflows) : undefined,
    };
  }

  #protocolKeys(): object {
    if (this.parent && this.#includes.length > 0) {
      throw new AppError(`workflow \`${this.name}\` cannot include roles: only the app's own protocol can`);
    }
    if (this.roles.size === 0 && this.#includes.length === 0) {
      throw new AppError(`app \`${this.name}\` has no role: declare one with \`app.role("name", async (ctx) => …)\``);
    }
    return {
      ...(this.#protocol instanceof Protocol ? this.#protocol.manifest() : { protocol: this.#protocol }),
      result_role: this.resultRole,
      roles: Object.fromEntries(this.#roleSettings),
    };
  }

  #declare(name: string, settings: object): void {
    if (this.#roleSettings.has(name)) throw new AppError(`app \`${this.name}\` declares the role \`${name}\` twice`);
    this.#roleSettings.set(name, settings);
  }
}

/** Apps run without a type check, so a misspelt option would go unnoticed. */
function rejectUnknown(owner: string, options: object): void {
  const [unknown] = Object.keys(options);
  if (unknown !== undefined) throw new AppError(`${owner} has no option \`${unknown}\`; \`tsc\` lists the valid ones`);
}

function checkHook(hook: Hook): Hook {
  if (typeof hook === "function") return hook;
  throw new AppError("a hook must be a function: write `(current, next) => next()`");
}

function optionalMs(duration: Duration | undefined): number | undefined {
  return duration === undefined ? undefined : milliseconds(duration);
}

function integer(name: string, value: number | undefined, least = 1): number | undefined {
  if (value !== undefined && !(Number.isSafeInteger(value) && value >= least)) {
    throw new AppError(`\`${name}\` must be an integer of at least ${least}, but is ${String(value)}`);
  }
  return value;
}
