/**
 * One run of a session: the roles on the real worker runtime in this process, and the cluster behind a pipe.
 *
 * Roles take turns in a fixed order, and a turn lasts until its role is blocked. A step ends only when no role can move,
 * and time passes only when no step runs. A crash and its replay fit into one turn, so the other roles cannot observe
 * them, and every race resolves as in the run without a crash.
 */

import { setImmediate, setTimeout } from "node:timers/promises";

import type { App } from "../app.js";
import { NO_VALUE, type Payload } from "../codecs/envelope.js";
import { UsageError } from "../errors.js";
import { Host } from "../worker/host.js";
import { directLate } from "../worker/steps/late.js";
import type { FromWorker, RunFrame, ToWorker } from "../worker/transport/frames.js";
import { declaredName } from "../worker/transport/names.js";
import { Attempts } from "./attempts.js";
import type { Cluster, Frame, Notice } from "./cluster.js";
import { Deadlock, ending, pause, violation } from "./errors.js";
import type { Plan, Signal } from "./plan.js";
import { Player } from "./player.js";
import { Transcript } from "./transcript.js";

const POLL_INTERVAL_MS = 1;
/** How long a role may wait for something outside the session. */
const TURN_TIMEOUT_MS = 60_000;

/** Crashes a role after its n-th event or, if `step` is a key, while that attempt runs. */
export interface Crash {
  readonly role: string;
  readonly event: number;
  readonly step?: string;
  /** If set, the cluster sees the workers of all these roles die. */
  readonly kills?: readonly string[];
}

export class Session {
  readonly players = new Map<string, Player>();
  readonly transcript: Transcript;
  readonly attempts: Attempts;
  error: Error | undefined;
  hasCrashed = false;
  /** The crash interrupted a step that declares no way to recover. */
  isInconclusive = false;
  readonly #hosts: Map<string, Host>;
  readonly #byInstance = new Map<bigint, Player>();
  /** Instances whose `start` frame has yet to arrive. */
  readonly #unnamed = new Map<bigint, { host: Host; frames: Frame<ToWorker>[] }>();
  readonly #spareAnswers: Set<Signal>;
  readonly #signals: Set<Signal>;
  #hasReachedStep = false;
  #expected: [string, string][] = [];
  #nowMs: number;
  #cancelMs: number;
  #isOver = false;

  /** @param baseline The run whose outcomes the steps return instead of running again. */
  constructor(
    private readonly plan: Plan,
    private readonly cluster: Cluster,
    private readonly crash: Crash | undefined,
    private readonly baseline?: Session,
  ) {
    this.transcript = new Transcript(plan.session);
    this.attempts = new Attempts(plan.mayRollBack ? undefined : baseline?.attempts.outcomes);
    this.#hosts = new Map([...plan.manifests.keys()].map((app) => [app.name, this.#createHost(app)]));
    this.#signals = new Set(plan.signals);
    this.#spareAnswers = new Set(crash && plan.mayRollBack ? [...plan.signals].reverse() : []);
    this.#nowMs = plan.startMs;
    this.#cancelMs = plan.cancelMs;
  }

  async run(): Promise<this> {
    const { target, session, startMs, input } = this.plan;
    try {
      this.cluster.request("start", { app: target.name, session, now: startMs }, input);
      await this.#sendSignals();
      while (!this.#isOver) {
        if (await this.#takeTurns()) continue;
        if (!this.attempts.isEmpty) await this.#endStep();
        else if (!(await this.#reportIdle())) await this.#skipTime();
      }
    } finally {
      for (const host of this.#hosts.values()) host.drop();
    }
    this.transcript.report.elapsedMs = this.#nowMs - startMs;
    return this;
  }

  #createHost(app: App): Host {
    const write = (id: bigint, header: FromWorker, payload = NO_VALUE): void => {
      if (header.type === "complete") this.attempts.complete({ id, header, payload });
      else if (header.type === "log") this.transcript.report.warnings.push(header.text);
      else if (header.type !== "idle") this.#byInstance.get(id)?.outbox.push({ id, header, payload });
    };
    return new Host(app, write, {
      state: this.plan.state,
      mock: (effect) => this.plan.mocks.find(effect),
      onRoleError: (id, error) => {
        const player = this.#byInstance.get(id);
        if (player !== undefined) player.error = error;
      },
    });
  }

  async #takeTurns(): Promise<boolean> {
    let hasMoved = false;
    for (const player of [...this.players.values()]) {
      let deadline = performance.now() + TURN_TIMEOUT_MS;
      while (!this.#isOver && (player.hasFrames || !(player.isBlocked || this.attempts.has(player.id)))) {
        hasMoved = true;
        if (player.hasFrames) deadline = performance.now() + TURN_TIMEOUT_MS;
        else if (performance.now() < deadline) await setTimeout(POLL_INTERVAL_MS);
        else throw new Deadlock(`role \`${player.name}\` waits for something outside the session; use \`ctx.sleep\` or a step`);
        await this.#exchange(player);
      }
    }
    return hasMoved;
  }

  /** Passes the waiting frames in both directions, up to the crash. */
  async #exchange(player: Player): Promise<void> {
    for (let frame; !this.#isDoomed(player) && (frame = player.inbox.shift()); ) this.#deliver(player, frame);
    await settle();
    for (let frame; !this.#isDoomed(player) && (frame = player.outbox.shift()); ) this.#forward(player, frame);
    if (this.#isDoomed(player)) this.#strike(player);
    await this.#sync();
    // A timer or I/O may have resumed the role meanwhile.
    player.host.instance(player.id)?.link.holdback.flush();
  }

  #deliver(player: Player, { id, header, payload }: Frame<ToWorker>): void {
    player.noteReceived(header);
    if (header.type === "abort") this.attempts.drop(id);
    if (header.type === "run" && !this.#beginStep(player, header)) return;
    if (header.type !== "start") return player.host.receive(id, header, payload);
    // A child's generation is a position in the log, which a crash moves.
    player.host.receive(id, { ...header, seed: this.plan.seed + header.seed, generation: 1 }, payload);
    requestCheckpoint(player);
  }

  #forward(player: Player, { id, header, payload }: Frame<FromWorker>): void {
    if (header.type === "call" && !this.#hosts.has(header.app) && !this.#hosts.has(header.app.replace(/\.[^.]*$/, ""))) {
      throw new UsageError(`role \`${player.name}\` calls the app \`${header.app}\`, which the test does not have: add it to \`apps\``);
    }
    player.noteSent(header);
    this.cluster.send(id, header, payload);
    if (header.type === "checkpoint") requestCheckpoint(player);
  }

  /** Returns whether the role has to run the attempt. */
  #beginStep(player: Player, { request }: RunFrame): boolean {
    const step = player.requests.get(request);
    const key = step?.type === "step" ? step.key : "";
    const isInterrupted = this.crash?.role === player.name && this.crash.step === key;
    this.#hasReachedStep ||= isInterrupted;
    return !this.#isDoomed(player) && this.attempts.begin({ role: player.name, key }, player.id, request, !isInterrupted);
  }

  async #endStep(): Promise<void> {
    const frame = this.attempts.release();
    if (frame === undefined) return setTimeout(POLL_INTERVAL_MS);
    this.#byInstance.get(frame.id)?.outbox.push(frame);
    // A lookup that failed leaves its error, and may be retried.
    const isUnknown = frame.header.outcome === "unknown" && frame.payload.body.length === 0;
    if (isUnknown && this.baseline !== undefined && !this.plan.strict) this.isInconclusive = this.#isOver = true;
  }

  #isDoomed({ name, hasStarted, events }: Player): boolean {
    const { crash } = this;
    if (this.hasCrashed || crash?.role !== name) return false;
    return crash.step === undefined ? hasStarted && events.length >= crash.event : this.#hasReachedStep;
  }

  #strike(player: Player): void {
    this.hasCrashed = true;
    const kills = this.crash?.kills;
    for (const { id, host, inbox, outbox } of kills?.flatMap((name) => this.players.get(name) ?? []) ?? [player]) {
      this.#byInstance.delete(id);
      this.attempts.drop(id);
      host.drop([id]);
      inbox.length = outbox.length = 0;
      this.cluster.request(kills ? "kill" : "restart", { instance: Number(id) });
    }
  }

  async #sync(): Promise<void> {
    if (this.plan.mocks.refusal !== undefined) throw this.plan.mocks.refusal;
    for (const frame of await this.cluster.sync()) {
      if (frame.id === 0n) this.#onNotice(frame.header as Notice, frame.payload);
      else this.#route(frame as Frame<ToWorker>);
    }
  }

  /** The first frames of an instance are collected until `start` names its role. */
  #route(frame: Frame<ToWorker>): void {
    const { id, header } = frame;
    const known = this.#byInstance.get(id);
    known?.inbox.push(frame);
    if (known?.id === id) known.seen += 1;
    const unnamed = this.#unnamed.get(id);
    unnamed?.frames.push(frame);
    if (unnamed === undefined || header.type !== "start") return;
    this.#unnamed.delete(id);
    const name = this.transcript.nameOf(header);
    const family = (name === header.role ? "" : `${unnamed.host.app.name}/`) + declaredName(header.role);
    const player = this.players.get(name) ?? new Player(name, family, unnamed.host);
    if (!this.players.has(name)) this.transcript.addRole(name, player.events);
    this.players.set(name, player);
    this.#byInstance.set(id, player);
    player.begin(id, unnamed.frames);
  }

  #onNotice(notice: Notice, payload: Payload): void {
    this.transcript.note(notice, payload);
    switch (notice.type) {
      case "launched":
        this.#unnamed.set(BigInt(notice.instance), { host: this.#hosts.get(notice.app) as Host, frames: [] });
        break;
      case "stopping":
        this.#byInstance.get(BigInt(notice.instance))?.host.receive(0n, notice, payload);
        break;
      case "undo":
        directLate(notice);
        break;
      case "expected":
        this.#expected = notice.roles;
        break;
      case "finished":
        this.#isOver = true;
        this.error = this.#blame(ending(notice.status, notice.reason), this.plan.session, notice.reason);
        break;
      case "recovered":
        if (!this.plan.mayRollBack && violation(notice.cause)) throw violation(notice.cause);
        break;
      case "paused":
        throw this.#blame(pause(notice.session, notice.reason), notice.session, notice.reason);
      case "refused":
        throw new UsageError(notice.message);
    }
  }

  /** Makes the error of the role that `reason` names the cause. */
  #blame(error: Error | undefined, session: string, reason: string): Error | undefined {
    const role = /^role `(.+?)`/.exec(reason)?.[1] ?? "";
    const cause = this.players.get(this.transcript.nameOf({ session, role }))?.error;
    return error && Object.assign(error, cause === undefined ? {} : { cause });
  }

  /** The cluster then finds the roles that wait in vain. */
  async #reportIdle(): Promise<boolean> {
    const idle = [...this.players.values()].filter((player) => player.isAlive && !player.hasReportedIdle);
    for (const player of idle) {
      player.hasReportedIdle = true;
      this.cluster.send(player.id, { type: "idle", seen: player.seen });
    }
    if (idle.length > 0) await this.#sync();
    return idle.length > 0;
  }

  /** Skips to the next timer, signal or cancellation. */
  async #skipTime(): Promise<void> {
    const nextMs = Math.min(this.cluster.nextMs, ...Array.from(this.#signals, ({ dueMs }) => dueMs));
    if (Math.min(nextMs, this.#cancelMs) === Infinity) return this.#answerAgain();
    this.#nowMs = Math.max(this.#nowMs, Math.min(nextMs, this.#cancelMs));
    this.cluster.request("advance", { to: this.#nowMs });
    if (this.#cancelMs < nextMs) {
      this.#cancelMs = Infinity;
      this.cluster.request("cancel", { reason: "`cancelAfter` has passed" });
    }
    await this.#sync();
    if (!this.#isOver) await this.#sendSignals();
  }

  /** Repeats a scripted answer, because the test's own crash may have withdrawn its question or callback. */
  async #answerAgain(): Promise<void> {
    const players = [...this.players.values()];
    const answer = [...this.#spareAnswers].find(({ role, name }) => !role && players.some((player) => player.asks(name)));
    if (answer !== undefined) {
      this.#spareAnswers.delete(answer);
      this.#signals.add(answer);
      return this.#sendSignals();
    }
    this.cluster.request("describe");
    await this.#sync();
    const external = this.#expected.filter(([role]) => !this.players.has(role)).map(([role, next]) => `\`${role}\` must ${next}`);
    const waits = [...players.flatMap((player) => player.describeWaits()), ...external];
    throw new Deadlock(`no role can continue:\n  ${waits.join("\n  ")}\nhint: the option \`signals\` answers for clients`);
  }

  /** The cluster buffers a signal until it can be received. */
  #sendSignals(): Promise<void> {
    for (const signal of this.#signals) {
      const { role, name, payload, dueMs } = signal;
      if (dueMs > this.#nowMs) continue;
      this.#signals.delete(signal);
      this.cluster.request(role ? "signal" : "send", role ? { role, label: name } : { name }, payload);
    }
    return this.#sync();
  }
}

/** Lets the roles run until they block, and their held requests pass. */
async function settle(): Promise<void> {
  await setImmediate();
  await setImmediate();
}

/** Roles save at every opportunity, so that crashes exercise `ctx.restored`. */
function requestCheckpoint({ host, id }: Player): void {
  host.instance(id)?.checkpoints.makeDue();
}
