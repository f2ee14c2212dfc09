/** Holds the apps and options that all runs of a test share, and sends them to the `rekindle` binary to start the crash search. */

import { randomBytes } from "node:crypto";
import { join } from "node:path";

import { App } from "../app.js";
import { type Payload, checkSize } from "../codecs/envelope.js";
import { WITHOUT_TYPES, encode } from "../codecs/plain.js";
import { milliseconds } from "../durations.js";
import { UsageError } from "../errors.js";
import { checkSizes } from "../flow.js";
import { checkLabels } from "../labels.js";
import { type Manifest, protocolDirectory } from "../manifest.js";
import { standIn } from "./children.js";
import type { Cluster } from "./cluster.js";
import { Mocks } from "./mocks.js";
import type { ScriptedSignal, TestOptions } from "./options.js";
import { Cast } from "./playing.js";

const TERMS = { signals: "the option `signals`", apps: "it in `apps`", cancel_after: "`cancelAfter`" };
const PLAYING_OPTIONS = {
  role: "`play: { {role}: { LABEL: PAYLOAD } }`",
  payload: "`play: { {role}: { {label}: PAYLOAD } }`",
  services: "pass their apps in `services`",
};
const PLAYING_FLAGS = {
  role: "`--play {role}`",
  payload: "`--play {role}:{label}:JSON`",
  services: "name all their files, as in `rekindle test a.ts b.ts`",
};

export class Plan {
  readonly state: unknown;
  readonly mocks: Mocks;
  readonly check: TestOptions["check"];
  readonly needsOutcomes: boolean;
  readonly manifests: ReadonlyMap<App, Manifest>;
  readonly cast: Cast;
  /** Further apps of the same name, which have the code of other roles. */
  readonly services: readonly App[];
  readonly #input: Payload;
  readonly #signals: readonly [fields: object, payload: Payload][];
  /** The fields of the request `search`. */
  readonly #search: object;

  /** @param isCommand Hints name flags instead of options. */
  constructor(target: App, input: unknown, all: TestOptions, isCommand = false) {
    const { play, choices, explore, maxRuns, maxRounds, services = [], scheduledAt, ...others } = all;
    const { crash, kill, cancel, check, replay, patchesOff, maxCrashes = 200, ...options } = others;
    const { id = "test", steps = {}, signals = [], apps = [], sizes, labels, cancelAfter, strict, strictMocks, state, ...rest } = options;
    const [misspelt] = Object.keys(rest);
    if (misspelt !== undefined) throw new UsageError(`a test has no option \`${misspelt}\``);
    if (!(Number.isInteger(maxCrashes) && maxCrashes > 0)) throw new UsageError("`maxCrashes` must be a positive integer");
    if (![undefined, "everywhere"].includes(cancel)) throw new UsageError('`cancel` must be "everywhere"; `cancelAfter` takes a time');
    if (![target, ...services, ...apps].every((it) => it instanceof App)) {
      throw new UsageError("a test runs an app, or a result of `app.workflow`");
    }
    if (scheduledAt !== undefined && !(scheduledAt instanceof Date && scheduledAt.getTime() >= 0)) {
      throw new UsageError("`scheduledAt` must be a `Date` from 1970 on");
    }
    this.cast = new Cast({ play, choices, explore, maxRuns, maxRounds });
    this.services = servicesOf(target.parent ?? target, services);
    this.#input = checkSize(encode(input), "the input");
    this.#signals = listSignals(signals).map(({ role, name, payload, after = 0 }) => {
      if (typeof name !== "string") throw new UsageError("each of `signals` must be `{ name, payload, after, role }`");
      return [{ role: role || null, name, after_ms: milliseconds(after) }, encode(payload)];
    });
    this.state = state;
    this.check = check;
    this.needsOutcomes = cancel !== undefined || check !== undefined || !this.cast.isEmpty;
    const tested = [...new Set([target, ...this.services, ...apps].map((it) => it.parent ?? it))];
    this.mocks = new Mocks(steps, strictMocks === true, tested);
    this.manifests = new Map([...tested, ...(this.mocks.mayReplaceChild ? [standIn(this.mocks)] : [])].map((app) => [app, describe(app)]));
    const [only, other] = target.workflows.values();
    this.#search = {
      app: (target.roles.size === 0 && only !== undefined && other === undefined ? only : target).name,
      session: id,
      seed: randomBytes(16).toString("hex"),
      start_ms: Date.now(),
      scheduled_at_ms: scheduledAt?.getTime(),
      sizes: checkSizes(sizes, UsageError),
      labels: checkLabels(labels),
      patches_off: patchesOff,
      cancel_after_ms: cancelAfter === undefined ? null : milliseconds(cancelAfter),
      inject: kill ? death(kill) : null,
      crash: crash ? selection(crash) : null,
      cancel: cancel !== undefined,
      outcomes: this.needsOutcomes,
      replay,
      max_crashes: maxCrashes,
      strict: strict === true,
      has_check: check !== undefined,
      terms: { ...TERMS, playing: isCommand ? PLAYING_FLAGS : PLAYING_OPTIONS },
      ...this.cast.fields,
    };
  }

  /** Starts the search. */
  send(cluster: Cluster): void {
    for (const [app, manifest] of this.manifests) {
      const protocol = join(protocolDirectory(manifest, app.origin), "app.scr");
      cluster.request("deploy", { protocol, is_service: this.services.includes(app) }, encode(manifest, WITHOUT_TYPES));
    }
    this.cast.sendPayloads(cluster);
    for (const [fields, payload] of this.#signals) cluster.request("signal", fields, payload);
    cluster.request("search", this.#search, this.#input);
  }
}

function servicesOf(own: App, services: readonly App[]): App[] {
  const others = [...new Set(services.map((it) => it.parent ?? it))].filter((app) => app !== own);
  const stranger = others.find(({ name }) => name !== own.name);
  if (stranger === undefined) return others;
  const hint = "pass the app of a child session in `apps`";
  throw new UsageError(`the services of one app have one name, but these are \`${own.name}\` and \`${stranger.name}\`\nhint: ${hint}`);
}

function death([roles, event]: NonNullable<TestOptions["kill"]>): object {
  const [role, ...others] = [roles].flat();
  return { role, event, others, is_failure: true };
}

function selection(crash: NonNullable<TestOptions["crash"]>): object {
  const [role, event] = typeof crash === "string" ? [crash] : crash;
  return { role: role === "everywhere" ? null : role, event };
}

function listSignals(signals: NonNullable<TestOptions["signals"]>): ScriptedSignal[] {
  return Array.isArray(signals) ? signals : Object.entries(signals).map(([name, payload]) => ({ name, payload }));
}

function describe(app: App): Manifest {
  const { include = [], ...manifest } = app.manifest(["node"]);
  if (include.length > 0) throw new UsageError(`app \`${app.name}\` includes roles of another file, which a test cannot run`);
  return manifest;
}
