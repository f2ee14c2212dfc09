/** What all runs of a test share. */

import { randomBytes } from "node:crypto";
import { join } from "node:path";

import { App } from "../app.js";
import { type Payload, checkSize } from "../codecs/envelope.js";
import { encode } from "../codecs/plain.js";
import { milliseconds } from "../durations.js";
import { AppError, UsageError } from "../errors.js";
import { checkSizes } from "../flow.js";
import { type Manifest, partsOf, protocolDirectory } from "../manifest.js";
import type { Cluster } from "./cluster.js";
import { Mocks } from "./mocks.js";
import type { ScriptedSignal, TestOptions } from "./options.js";

export interface Signal {
  readonly role: string | undefined;
  readonly name: string;
  readonly payload: Payload;
  readonly dueMs: number;
}

export class Plan {
  readonly seed = randomBytes(16).toString("hex");
  readonly startMs = Date.now();
  readonly session: string;
  readonly input: Payload;
  readonly signals: readonly Signal[];
  readonly cancelMs: number;
  readonly strict: boolean;
  readonly state: unknown;
  readonly mocks: Mocks;
  readonly manifests: ReadonlyMap<App, Manifest>;
  /** Runs may differ. They then share no outcomes, and only the way in which they end is compared. */
  readonly mayRollBack: boolean;

  constructor(
    readonly target: App,
    input: unknown,
    options: Omit<TestOptions, "crash" | "kill" | "maxCrashes">,
  ) {
    const { id = "test", steps = {}, signals = [], apps = [], sizes, cancelAfter, strict, strictMocks, state, ...rest } = options;
    const [misspelt] = Object.keys(rest);
    if (misspelt !== undefined) throw new UsageError(`a test has no option \`${misspelt}\``);
    if (![target, ...apps].every((it) => it instanceof App)) throw new UsageError("a test runs an app, or a result of `app.workflow`");
    const [only, other] = target.workflows.values();
    if (target.roles.size === 0 && only !== undefined && other === undefined) this.target = only;
    this.session = id;
    this.input = checkSize(encode(input), "the input");
    this.signals = listSignals(signals).map(({ role, name, payload, after = 0 }) => {
      if (typeof name !== "string") throw new UsageError("each of `signals` must be `{ name, payload, after, role }`");
      return { role, name, payload: encode(payload), dueMs: this.startMs + milliseconds(after) };
    });
    this.cancelMs = cancelAfter === undefined ? Infinity : this.startMs + milliseconds(cancelAfter);
    this.strict = strict === true;
    this.state = state;
    this.manifests = new Map([target, ...apps].map((it) => it.parent ?? it).map((app) => [app, describe(app)]));
    this.mocks = new Mocks(steps, strictMocks === true, [...this.manifests.keys()]);
    const roles = [this.target, ...apps].flatMap((app) => partsOf(this.#manifestOf(app))).flatMap((it) => Object.values(it.roles ?? {}));
    this.mayRollBack = roles.some((role) => role.deterministic === false || role.on_divergence === "rollback");
    for (const [family, count] of Object.entries(checkSizes(sizes, UsageError))) {
      const { roles: declared = {} } = this.#manifestOf(this.target);
      if (!(family in declared)) throw new UsageError(`\`sizes\` names \`${family}\`, but the roles are ${Object.keys(declared).join(", ")}`);
      declared[family] = { ...declared[family], count };
    }
  }

  async deploy(cluster: Cluster): Promise<void> {
    for (const [app, manifest] of this.manifests) {
      cluster.request("deploy", { protocol: join(protocolDirectory(manifest, app.origin), "app.scr") }, encode(manifest));
      for (const { header } of await cluster.sync()) {
        if (header.type === "refused") throw new AppError(`app \`${app.name}\` is invalid: ${header.message}`);
      }
    }
  }

  #manifestOf(app: App): Manifest {
    const manifest = this.manifests.get(app.parent ?? app);
    return (app.parent ? manifest?.workflows?.[app.name.slice(app.parent.name.length + 1)] : manifest) ?? {};
  }
}

function listSignals(signals: NonNullable<TestOptions["signals"]>): ScriptedSignal[] {
  return Array.isArray(signals) ? signals : Object.entries(signals).map(([name, payload]) => ({ name, payload }));
}

function describe(app: App): Manifest {
  const { include = [], ...manifest } = app.manifest(["node"]);
  if (include.length > 0) throw new UsageError(`app \`${app.name}\` includes roles of another file, which a test cannot run`);
  // With durable messages the cluster reports each one. An eviction would be a replay that the test did not ask for.
  for (const part of partsOf(manifest)) Object.assign(part, { durable_messages: true, evict_after_ms: 0 });
  return { ...manifest, schedules: [] };
}
