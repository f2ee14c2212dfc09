/** Runs this process as an attached worker: registers an app, and keeps one connection to each agent that hosts it. */

import { url as debuggerUrl } from "node:inspector";
import { hostname } from "node:os";
import { setTimeout } from "node:timers/promises";

import type { App } from "../app.js";
import { Router } from "../client/router.js";
import type { RequestOf } from "../client/schema.js";
import type { Settings } from "../client/settings.js";
import { after } from "../durations.js";
import { journalEdition } from "../editions.js";
import { Forbidden, InvalidRequest, Unauthenticated, Unavailable } from "../errors.js";
import { steadyMs } from "../real-time.js";
import { containRejections } from "../worker/rejections.js";
import type { Environment } from "../worker/steps/environment.js";
import { Answer } from "../worker/transport/answer.js";
import { Attachment } from "./attachment.js";
import { AttemptTable } from "./attempts.js";
import { origin } from "./origin.js";
import { attending } from "./run.js";
import type { Closed } from "./sockets.js";
import { SocketThread } from "./thread.js";

const MIN_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 2000;
const REFUSED_BACKOFF_MS = 5000;
const DRAIN_INTERVAL_MS = 50;
const PROXY_HINT = "a worker's connection is not gRPC, so a proxy in between must forward plain TCP";
const REFUSALS = new Map<string | undefined, new (message: string) => Error>([
  ["unauthenticated", Unauthenticated],
  ["forbidden", Forbidden],
  ["invalid", InvalidRequest],
]);

/** What outlasts the connections to one agent. */
interface Agent {
  readonly name: string;
  /** The address that worked last: its own, or that of a node, which relays. */
  route?: string;
  attachment?: Attachment;
  /** The earlier connections whose steps have ended, until the agent is told. */
  readonly ended: string[];
}

export class Service {
  readonly #router: Router;
  readonly #thread = new SocketThread();
  readonly #releaseRejections = containRejections();
  readonly #stopped = new AbortController();
  readonly #attempts = new AttemptTable();
  readonly #ready = new Answer<void>();
  readonly #agents = new Map<string, Agent>();
  readonly #attachments = new Set<Attachment>();
  /** Of the agents that the cluster lists. */
  #addresses = new Map<string, string>();
  #registration = "";
  #isRun = false;
  #stopAtMs = Infinity;
  readonly #drains = new Set<Promise<unknown>>();
  /** Those since the last attachment, each of which is reported once. */
  readonly #problems = new Set<string>();

  constructor(
    private readonly app: App,
    private readonly request: RequestOf<"RegisterWorker">,
    private readonly settings: Settings,
    private readonly environment: Environment,
    private readonly ownsProcess: boolean,
  ) {
    this.#router = new Router(settings);
  }

  /** Resolves when an agent has accepted the worker. */
  async start(): Promise<void> {
    await this.#register();
    void this.#locate();
    const clear = after(this.settings.timeoutMs, () => {
      this.#ready.reject(new Unavailable(`app \`${this.app.name}\` could not attach: ${this.problem ?? ""}`));
    });
    await this.#ready.promise.finally(clear);
  }

  async stop(graceMs: number): Promise<void> {
    this.#attempts.isDraining = true;
    this.#stopAtMs = steadyMs() + graceMs;
    for (const { attachment } of this.#agents.values()) if (attachment !== undefined) this.#drain(attachment);
    while (this.#drains.size > 0 || this.#needsAgent) await Promise.race([...this.#drains, this.#pause(DRAIN_INTERVAL_MS)]);
    this.#stopped.abort();
    this.#router.close();
    this.#attempts.giveUp(() => true);
    await Promise.all(Array.from(this.#attachments, (attachment) => attachment.drain(0)));
    await this.#thread.stop();
    this.#releaseRejections();
  }

  /** Why no agent can give this worker sessions now. */
  get problem(): string | undefined {
    if (this.#attempts.isDraining) return "the worker has stopped, or is shutting down";
    if ([...this.#agents.values()].some((agent) => agent.attachment !== undefined)) return undefined;
    if (this.#problems.size > 0) return [...this.#problems].join("; ");
    if (this.#registration === "") return "the cluster has not answered yet";
    return this.#agents.size > 0 ? "no agent has answered yet" : "the cluster has no agent that takes sessions";
  }

  get #isStopped(): boolean {
    return this.#stopped.signal.aborted;
  }

  /** During a shutdown, the worker connects only to hand over the attempts of a lost connection. */
  get #needsAgent(): boolean {
    return !this.#attempts.isDraining || (steadyMs() < this.#stopAtMs && this.#attempts.awaitsAgent);
  }

  #drain(attachment: Attachment): void {
    const graceMs = Math.max(0, Math.round(this.#stopAtMs - steadyMs()));
    const drain: Promise<unknown> = attachment.drain(graceMs).then(() => this.#drains.delete(drain));
    this.#drains.add(drain);
  }

  /** Empty for `App.serve`. */
  get runRegistration(): string {
    return this.#isRun ? this.#registration : "";
  }

  attend<T>(id: string, wait: () => Promise<T>): Promise<T> {
    return attending(this.#router, this.runRegistration, id, wait);
  }

  async #register(): Promise<void> {
    const { registration, warnings, isRun } = await this.#router.unary("RegisterWorker", this.request, { signal: this.#stopped.signal });
    this.#registration = registration;
    this.#isRun = isRun;
    for (const warning of warnings) process.emitWarning(warning, "RekindleWarning");
  }

  async #locate(): Promise<void> {
    let lastWarning = "";
    for (let round = 0; !this.#isStopped; round += 1) {
      try {
        const { agents, warning } = await this.#router.unary("LocateAgents", { app: this.app.name }, { signal: this.#stopped.signal });
        if (warning !== "" && warning !== lastWarning) process.emitWarning(warning, "StrandedSessionsWarning");
        lastWarning = warning;
        this.#addresses = new Map(agents.map(({ name, address }) => [name, address]));
        for (const { name } of agents) if (!this.#agents.has(name)) void this.#serve({ name, ended: [] });
      } catch (error) {
        this.#report(`cannot list its agents: ${(error as Error).message}`);
      }
      await this.#pause(this.#ready.done ? MAX_BACKOFF_MS : backoffMs(round));
    }
  }

  /** Reconnects for as long as the agent is listed. */
  async #serve(agent: Agent): Promise<void> {
    this.#agents.set(agent.name, agent);
    for (let failures = 0; !this.#isStopped && this.#addresses.has(agent.name); failures += 1) {
      const startedMs = steadyMs();
      const { code, message } = await this.#connect(agent);
      if (steadyMs() - startedMs > MAX_BACKOFF_MS) failures = 0;
      this.#report(`has no connection to agent \`${agent.name}\`: ${message}`);
      const Refusal = REFUSALS.get(code);
      if (Refusal !== undefined) this.#ready.reject(new Refusal(message));
      if (code === "unauthenticated" || code === "forbidden") this.#attempts.giveUp((owner) => owner.isOver);
      if (code === "unregistered") await this.#register().catch((error: Error) => this.#report(`cannot register: ${error.message}`));
      await this.#pause(Refusal ? REFUSED_BACKOFF_MS : backoffMs(failures));
    }
    this.#agents.delete(agent.name);
  }

  /** Tries each route until the agent answers, and returns why that connection closed. */
  async #connect(agent: Agent): Promise<Closed> {
    const failures: string[] = [];
    let mayBeProxy = false;
    for (const address of new Set([agent.route, this.#addresses.get(agent.name), ...this.settings.endpoints])) {
      if (!address || !this.#needsAgent) continue;
      const mayExit = this.ownsProcess && debuggerUrl() === undefined;
      const { ca, cert, key } = this.settings.tls ?? {};
      const pem = { ca: ca?.toString(), cert: cert?.toString(), key: key?.toString() };
      const dial = { address, ...pem, attach: this.#attachFrame(agent), mayExit };
      const attachment = new Attachment(this.app, this.environment, this.#thread, dial, this.#attempts);
      this.#attachments.add(attachment);
      const connection = await attachment.accepted.promise;
      agent.route = connection && address;
      if (connection !== undefined) void this.#follow(agent, attachment, connection);
      const closed = await attachment.closed.promise;
      this.#attachments.delete(attachment);
      // Another node may reach an agent that this one does not.
      if (connection !== undefined || (closed.code ?? "unavailable") !== "unavailable") return closed;
      mayBeProxy ||= closed.code === undefined;
      failures.push(closed.message);
    }
    if (mayBeProxy && !this.#ready.done) failures.push(PROXY_HINT);
    return { type: "close", message: failures.join("; ") };
  }

  async #follow(agent: Agent, attachment: Attachment, connection: string): Promise<void> {
    this.#ready.resolve();
    this.#problems.clear();
    agent.attachment = attachment;
    if (this.#attempts.isDraining) this.#drain(attachment);
    confirmEnds(agent);
    await attachment.closed.promise;
    agent.attachment = undefined;
    await attachment.quiet();
    agent.ended.push(connection);
    confirmEnds(agent);
  }

  #attachFrame(agent: Agent): object {
    const { authorization, "rekindle-secret": secret } = this.settings.headers;
    return {
      type: "attach",
      protocol: 3,
      agent: agent.name,
      app: this.app.name,
      version: this.request.version,
      roles: this.request.roles,
      editions: { "": journalEdition() },
      registration: this.#registration,
      name: `${hostname()}:${process.pid}`,
      process: this.#attempts.process,
      origin: origin(),
      max_steps: this.environment.places?.count,
      authorization,
      secrets: secret === undefined ? [] : [secret],
    };
  }

  #report(problem: string): void {
    if (this.#attempts.isDraining || this.#problems.has(problem)) return;
    this.#problems.add(problem);
    if (this.#ready.done) process.emitWarning(`the worker of app \`${this.app.name}\` ${problem}; retrying`, "RekindleWarning");
  }

  #pause(ms: number): Promise<void> {
    return setTimeout(ms, undefined, { signal: this.#stopped.signal }).catch(() => undefined);
  }
}

function confirmEnds({ attachment, ended }: Agent): void {
  if (attachment !== undefined) for (const connection of ended.splice(0)) attachment.confirmEnd(connection);
}

function backoffMs(failures: number): number {
  return Math.min(MIN_BACKOFF_MS * 2 ** failures, MAX_BACKOFF_MS) * (0.5 + Math.random() / 2);
}
