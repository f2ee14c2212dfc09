/** Starts and ends the role instances of one worker process, and delivers the agent's frames to each of them, one at a time. */

import type { App } from "../app.js";
import { NO_VALUE, type Payload } from "../codecs/envelope.js";
import { Instance } from "./instance.js";
import "./interception.js";
import type { Environment } from "./steps/environment.js";
import { directLate } from "./steps/late.js";
import { whenBlocked } from "./transport/answer.js";
import type { Adopted, FromWorker, ToWorker, Write } from "./transport/frames.js";

const REMEMBERED_FAILURES = 1024;
const IDLE_SWEEP_MS = 100;
const RACE_TIMEOUT_MS = 1000;

export class Host {
  readonly #instances = new Map<bigint, Instance>();
  readonly #checkpoints = new Map<bigint, Payload>();
  readonly #adopted = new Map<bigint, Adopted[]>();
  readonly #failures = new Map<bigint, FromWorker>();
  /** The instances that have queued frames. */
  readonly #ready = new Set<Instance>();
  /** The instances that were active since the last sweep. */
  readonly #active = new Set<Instance>();
  /** Those of them that replay. */
  readonly #replaying = new Set<Instance>();
  readonly #raceTimers = new Map<Instance, NodeJS.Timeout>();
  #isDelivering = false;
  #isSweeping = false;

  constructor(
    readonly app: App,
    readonly write: Write,
    readonly environment: Environment = {},
  ) {}

  instance(id: bigint): Instance | undefined {
    return this.#instances.get(id);
  }

  /** Ends instances at once, and aborts the signals of their steps. Default: all. */
  drop(ids = [...this.#instances.keys()]): void {
    for (const id of ids) this.receive(id, { type: "abort", abandoned: true, stopping: true }, NO_VALUE);
  }

  /** Ends each instance once its attempts have ended, because their connection is lost. */
  abandon(): void {
    for (const instance of [...this.#instances.values()]) instance.park();
  }

  /** Handles a frame from the agent. */
  receive(id: bigint, header: ToWorker, payload: Payload): void {
    const instance = this.#instances.get(id);
    if (instance !== undefined) {
      this.deliverTo(instance);
      instance.receive(header, payload);
    } else if (header.type === "start") {
      const started = new Instance(this, id, header);
      this.#instances.set(id, started);
      started.run(payload, this.#checkpoints.get(id), this.#adopted.get(id) ?? []);
      this.#checkpoints.delete(id);
      this.#adopted.delete(id);
    } else if (header.type === "stopping") {
      this.#instances.get(BigInt(header.instance))?.activity.noteStopping();
    } else if (header.type === "undo") {
      directLate(header);
    } else if (header.type === "adopt") {
      const adopted = this.#adopted.get(id) ?? [];
      adopted.push([header, payload]);
      this.#adopted.set(id, adopted);
    } else if (header.type === "restore") {
      this.#checkpoints.set(id, payload);
    } else if (header.type === "abort") {
      this.#checkpoints.delete(id);
      this.#adopted.delete(id);
      this.write(id, { type: "aborted" });
    } else if (header.type === "cancel") {
      // The instance's last frame crossed `cancel`, and the agent drops what precedes the confirmation.
      this.write(id, { type: "cancelled" });
      this.write(id, this.#failures.get(id) ?? { type: "done", compensations: false });
    }
  }

  /** Schedules the delivery of an instance's queued frames. */
  deliverTo(instance: Instance): void {
    this.watch(instance);
    this.#ready.add(instance);
    this.#deliverWhenBlocked();
  }

  /** Forgets an instance that ended, with `failure` if it failed, before it handled the frames in `unread`. */
  remove(instance: Instance, failure: FromWorker | undefined, unread: readonly [ToWorker, Payload][]): void {
    this.#instances.delete(instance.link.id);
    this.environment.loan?.()?.forget(instance.link.id);
    this.#unwatch(instance);
    if (failure !== undefined) this.#failures.set(instance.link.id, failure);
    for (const oldest of this.#failures.keys()) {
      if (this.#failures.size <= REMEMBERED_FAILURES) break;
      this.#failures.delete(oldest);
    }
    for (const [header, payload] of unread) this.receive(instance.link.id, header, payload);
  }

  /** Notes activity of an instance, after which it may be idle. No timer runs while there is none. */
  watch(instance: Instance): void {
    this.#unwatch(instance);
    if (instance.replaysRace) {
      // A pending `setTimeout` is invisible, and an early `idle` would stop a replay that is about to continue.
      const report = (): void => {
        this.#unwatch(instance);
        instance.reportIfIdle();
      };
      this.#raceTimers.set(instance, setTimeout(report, RACE_TIMEOUT_MS).unref());
      return;
    }
    this.#active.add(instance);
    if (instance.backlog.isMatching) this.#watchReplay(instance);
    if (this.#isSweeping) return;
    this.#isSweeping = true;
    setTimeout(() => {
      this.#isSweeping = false;
      for (const active of this.#active) active.reportIfIdle();
      this.#active.clear();
    }, IDLE_SWEEP_MS).unref();
  }

  #unwatch(instance: Instance): void {
    this.#active.delete(instance);
    clearTimeout(this.#raceTimers.get(instance));
    this.#raceTimers.delete(instance);
  }

  /** The agent holds a request without an equal record until the role is blocked, so a replay does not wait for the sweep. */
  #watchReplay(instance: Instance): void {
    if (this.#replaying.size === 0) setTimeout(() => this.#sweepReplays(), 1).unref();
    this.#replaying.add(instance);
  }

  #sweepReplays(): void {
    const instances = [...this.#replaying].filter((instance) => instance.reportsIdleAtOnce);
    this.#replaying.clear();
    for (const instance of instances) {
      if (instance.gate.isInTurn) this.#watchReplay(instance);
      else instance.reportIfIdle();
    }
  }

  /** Each instance gets one frame at a time and runs until it blocks, so that races resolve the same way on replay. */
  #deliverWhenBlocked(): void {
    if (this.#isDelivering) return;
    this.#isDelivering = true;
    whenBlocked(() => {
      this.#isDelivering = false;
      for (const instance of this.#ready) {
        if (!instance.deliverNext()) this.#ready.delete(instance);
      }
      if (this.#ready.size > 0) this.#deliverWhenBlocked();
    });
  }
}
