/**
 * Hosts the roles of one test run in this process, on the real worker runtime. The `rekindle` binary injects the
 * crashes.
 */

import { clearTimeout, setTimeout } from "node:timers";
import { setImmediate } from "node:timers/promises";

import type { App } from "../app.js";
import { NO_VALUE } from "../codecs/envelope.js";
import { Host } from "../worker/host.js";
import { directLate } from "../worker/steps/late.js";
import type { FromWorker, ToWorker } from "../worker/transport/frames.js";
import { STAND_IN, redirect } from "./children.js";
import type { Cluster, Directive, Frame } from "./cluster.js";
import type { Plan } from "./plan.js";

export class Session {
  /** The last one of each role. */
  readonly errors = new Map<string, unknown>();
  readonly warnings: string[] = [];
  readonly #hosts: Map<App, Host>;
  /** Those that have not crashed. */
  readonly #instances = new Map<bigint, { host: Host; role: string }>();
  readonly #outbox: Frame<FromWorker>[] = [];
  #wake: (() => void) | undefined;

  constructor(
    private readonly plan: Plan,
    private readonly cluster: Cluster,
  ) {
    this.#hosts = new Map([...plan.manifests.keys()].map((app) => [app, this.#createHost(app)]));
  }

  /** Hosts the roles until the run ends. */
  async run(): Promise<this> {
    try {
      for (;;) {
        // No role may run between the frames of a batch.
        for (const { id, header, payload } of await this.cluster.read()) {
          if (header.type === "end") return this;
          if (header.type === "poll") await this.#poll(header.instances, header.wait_ms);
          else if (header.type === "received") this.plan.cast.receive(header, payload);
          else if (header.type === "compute") await this.plan.cast.compute(this.cluster, header.role, header.label);
          else if (id === 0n) this.#follow(header);
          else this.#instances.get(id)?.host.receive(id, header as ToWorker, payload);
        }
      }
    } finally {
      for (const host of this.#hosts.values()) host.drop();
    }
  }

  #follow(header: Directive | ToWorker): void {
    if (header.type === "undo") directLate(header);
    if (!("instance" in header)) return;
    const id = BigInt(header.instance);
    const host = this.#instances.get(id)?.host;
    if (header.type === "launched") this.#instances.set(id, { host: this.#hostOf(header), role: header.role });
    else if (header.type === "save") host?.instance(id)?.checkpoints.makeDue();
    else if (header.type === "stopping") host?.receive(0n, header, NO_VALUE);
    else if (header.type === "crash") {
      this.#instances.delete(id);
      host?.drop([id]);
    }
  }

  /** Among the services of an app, the host of the one with the role's code. */
  #hostOf({ app: name, workflow = "", role }: Directive & { type: "launched" }): Host {
    const family = role.replace(/^.*\/|\[\d+\]$/g, "");
    const apps = [...this.#hosts.keys()].filter((app) => app.name === name).reverse();
    const owner = apps.find((app) => (app.workflows.get(workflow) ?? app).roles.has(family)) ?? apps[0];
    return this.#hosts.get(owner as App) as Host;
  }

  async #poll(asked: number[], waitMs: number): Promise<void> {
    if (waitMs > 0 && this.#outbox.length === 0) await this.#pause(waitMs);
    // The roles run until they block, and then their held requests pass.
    await setImmediate();
    await setImmediate();
    const instances = asked.map(BigInt).map((id) => this.#instances.get(id)?.host.instance(id));
    // A timer or I/O may have resumed a role meanwhile.
    for (const instance of instances) instance?.link.holdback.flush();
    for (const { id, header, payload } of this.#outbox.splice(0)) this.cluster.send(id, header, payload);
    const states = instances.map((instance) => (instance === undefined ? "gone" : instance.isBlocked ? "blocked" : { busy: null }));
    this.cluster.request("polled", { states, refusal: this.plan.mocks.refusal?.message });
  }

  /** Lets real time pass, until the next frame at most. */
  async #pause(ms: number): Promise<void> {
    const timer = setTimeout(() => this.#wake?.(), ms);
    await new Promise<void>((resolve) => (this.#wake = resolve));
    clearTimeout(timer);
  }

  #createHost(app: App): Host {
    const write = (id: bigint, header: FromWorker, payload = NO_VALUE): void => {
      if (header.type === "log") this.warnings.push(header.text);
      else if (this.#instances.has(id)) this.#outbox.push({ id, ...redirect(this.plan.mocks, header, payload) });
      this.#wake?.();
    };
    return new Host(app, write, {
      state: this.plan.state,
      mock: (effect) => (app.name === STAND_IN ? undefined : this.plan.mocks.find(effect)),
      onRoleError: (id, error) => {
        const role = this.#instances.get(id)?.role;
        if (role !== undefined) this.errors.set(role, error);
      },
    });
  }
}
