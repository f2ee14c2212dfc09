/** Declares the options of a test, such as its mocks and scripted signals, and the outcome and report that it gets back. */

import type { App } from "../app.js";
import type { Message } from "../context.js";
import type { Duration } from "../durations.js";

/** In place of a mock: runs the real function. */
export const real: unique symbol = Symbol("real");

/** Takes the arguments of a function of `step`, the `args` of a closure, or for a compensation the step's result. */
// With `never[]`, a mock without annotations could not use its arguments.
export type Mock = ((...values: any[]) => unknown) | typeof real;

/** It is sent as soon as it can be received, but not before `after` of simulated time. */
export interface ScriptedSignal {
  /** The name of a signal or request, "callback", or with `role` the label of a message. */
  name: string;
  payload?: unknown;
  after?: Duration;
  /** The external role that sends it. */
  role?: string;
}

/** The payload of a played role's message, or a function of the messages that the role has received. It may be async. */
// With `unknown`, a function without annotations could not use the payloads.
export type PlayedPayload = ((received: Message<any>[]) => unknown) | object | string | number | bigint | boolean | null | undefined;

/** How one run has ended. */
export interface Outcome {
  /** What a role waited for when `cancel: "everywhere"` cancelled the run, if it did. */
  point: string | undefined;
  status: "completed" | "cancelled" | "failed" | "timed_out";
  /** Why the session has not completed. */
  reason: string;
  /** `undefined` unless it has completed. */
  result: unknown;
  /** The names of the steps whose effects are left behind, and of a cleanup's steps that were omitted. */
  orphanedSteps: string[];
  /** The labels that each played role has chosen. As the option `choices`, they repeat this run. */
  choices: Record<string, string[]>;
  /** The messages that each played role or member has received, if it has received any. */
  received: Record<string, Message[]>;
}

export interface TestOptions {
  /**
   * Functions that run in place of steps, by name. A compensation goes by its own name or "compensate STEP", and a lookup
   * by "look up STEP". The keys of a `Map` may also be functions of `step`. The key of a child is its workflow, its app or
   * its full name, such as "shop.refund", and its mock gets the input.
   */
  steps?: Readonly<Record<string, Mock>> | ReadonlyMap<string | App | ((...values: never[]) => unknown), Mock>;
  /** Throws `UnmockedStep` instead of running a step, compensation or lookup that `steps` does not list. */
  strictMocks?: boolean;
  /** A list, or payloads by name. */
  signals?: readonly ScriptedSignal[] | Readonly<Record<string, unknown>>;
  /**
   * "everywhere" crashes each role after each event and during each step, one crash per run. A role's name limits that to
   * the role or family, and `[role, n]` to its n-th event. These crashes trigger no `on failure` or `crash` branch.
   */
  crash?: string | readonly [role: string, event: number];
  /** Kills these roles at the n-th event of the first, which counts as a failure. It excludes `crash`. */
  kill?: readonly [roles: string | readonly string[], event: number];
  /** Also compares the runs in which a crash interrupts a step that has neither `idempotent` nor a lookup. */
  strict?: boolean;
  /** The most points of crashes or cancellations per role or family; a longer run is sampled evenly. Default: 200. */
  maxCrashes?: number;
  /** Cancels the session if it waits at this simulated time. */
  cancelAfter?: Duration;
  /**
   * Repeats the session, and cancels each run at another point: during each step and at each wait, also in children. Every
   * run has its own steps and idempotency keys. It excludes `crash` and `kill`.
   */
  cancel?: "everywhere";
  /** Gets the outcome of the first run, of each with other choices and of each cancelled one, before the next begins. It may be async. */
  check?: (outcome: Outcome) => unknown;
  /** Whether a test without crashes replays each role at its waits and before it returns. Default: true. */
  replay?: boolean;
  /** The session's id. Default: "test". */
  id?: string;
  /** Becomes `ctx.scheduledAt`, as if a schedule had started the session. */
  scheduledAt?: Date;
  /** By family, instead of its `count`. */
  sizes?: Readonly<Record<string, number>>;
  /** The labels with which the session starts. */
  labels?: Readonly<Record<string, string>>;
  /** The `patch` blocks that the session has off. Default: none, and further runs, with their own steps, cover each combination. */
  patchesOff?: readonly string[];
  /** The other apps whose sessions it starts. */
  apps?: readonly App[];
  /** Becomes `ctx.loaded`. */
  state?: unknown;
  /** The roles of other services, or external ones, that the test plays from the protocol. Each has its payloads by label. */
  play?: Readonly<Record<string, Readonly<Record<string, PlayedPayload>>>> | readonly string[];
  /** The labels that a played or external role chooses, each at its next choice that offers it. Elsewhere, its branches take turns. */
  choices?: Readonly<Record<string, string | readonly string[]>>;
  /**
   * Repeats the test for every branch that the played and external roles can choose, including `after` and `on failure`. Each
   * run has its own steps. It must complete, unless `check` is there to judge it.
   */
  explore?: boolean;
  /** The most runs of `explore`, without those that crash or cancel. Default: 100. */
  maxRuns?: number;
  /** The rounds of a loop in which `explore` tries every branch. Default: 2. */
  maxRounds?: number;
  /** The apps of other services, with the same name and protocol, whose roles run too. */
  services?: readonly App[];
}

/** The run without a crash, which all other runs matched. */
export interface Report<Result = unknown> {
  result: Result;
  /** Simulated time. */
  elapsedMs: number;
  /** By role. */
  outputs: Record<string, unknown[]>;
  streams: Record<string, unknown[]>;
  /** A description of each event, by role. `crash` and `kill` count these. */
  events: Record<string, string[]>;
  messages: [sender: string, receiver: string, label: string][];
  published: unknown[];
  replies: unknown[];
  labels: Record<string, string>;
  /** What the SDK has written to the session's log. */
  warnings: string[];
  /** The number of runs with a crash. */
  crashes: number;
  /** The number of further runs, which were not compared because the crash left the outcome of a step unknown. */
  inconclusive: number;
  /** The names of the steps whose effects a rollback has left behind. */
  orphanedSteps: string[];
  /** The same for each run with a crash that had any, by a description of the crash. */
  crashOrphans: Record<string, string[]>;
  /** The branches of the protocol that no run took, each described by its first message. */
  untakenBranches: string[];
  /** The runs of `cancel: "everywhere"`. */
  cancellations: Outcome[];
  /** The messages that each played role or member has received, if it has received any. */
  received: Record<string, Message[]>;
  /** If the test plays roles, each run without a crash or a cancellation. The other fields describe the first. */
  runs: Outcome[];
  /** Describes the runs that `maxRuns` and `maxRounds` have left out. */
  unexplored: string[];
}
