/** Tracks the step attempts that a worker has begun, over all its connections, until the cluster has recorded them. */

import { randomBytes } from "node:crypto";

import { after } from "../durations.js";
import { steadyMs } from "../real-time.js";
import type { Host } from "../worker/host.js";
import type { Instance } from "../worker/instance.js";
import type { Grant, Owner } from "../worker/transport/grant.js";

const MAX_STALE_BYTES = 64 << 20;
const MAX_STALE_ENTRIES = 100_000;
const SWEEP_INTERVAL_MS = 5000;

type RoleName = Readonly<{ session: string; role: string }>;

export interface Entry {
  readonly grant: Grant;
  readonly role: RoleName;
  /** The instance that began the attempt, until the code has ended. */
  instance?: Instance;
}

export class AttemptTable {
  /** Identifies the worker to all agents. */
  readonly process = randomBytes(16).toString("hex");
  readonly entries = new Map<string, Entry>();
  /** The hosts of the open connections. */
  readonly connections = new Set<Host>();
  /** A grant without an entry has either been recorded or never run. */
  isComplete = true;
  isDraining = false;
  readonly #running = new Set<Grant>();
  readonly #expiries = new Map<Grant, () => void>();
  /** The attempts that have lost their connection, by `keyOf` their role. */
  readonly #disconnected = new Map<string, Grant[]>();
  #sweepAtMs = 0;

  /** Whether leaving now would lose an attempt whose connection has ended. */
  get awaitsAgent(): boolean {
    return [...this.entries.values()].some(({ grant }) => grant.owner.isOver && isWanted(grant));
  }

  /** Must precede the attempt's code. */
  add(id: string, entry: Entry): void {
    const { grant } = entry;
    this.entries.set(id, entry);
    this.#running.add(grant);
    void grant.released.promise.then(() => {
      entry.instance = undefined;
      this.#running.delete(grant);
      this.#clearExpiry(grant);
    });
    if (steadyMs() > this.#sweepAtMs) this.#sweep();
  }

  /** Must follow the end of a connection. */
  noteDisconnection(): void {
    this.#disconnected.clear();
    for (const { grant, role } of this.entries.values()) {
      if (grant.owner.isOver && isWanted(grant)) this.#disconnected.set(keyOf(role), [...(this.#disconnected.get(keyOf(role)) ?? []), grant]);
    }
  }

  /** An agent reclaims what it knows of a role before it starts the role again, so it has no use for the other attempts. */
  noteStart(role: RoleName): void {
    for (const grant of this.#disconnected.get(keyOf(role)) ?? []) grant.isAnswered ||= grant.owner.isOver;
    this.#disconnected.delete(keyOf(role));
  }

  /** Cancels each attempt of a lost connection before its takeover, unless an agent reclaims it. */
  expire(owner: Owner): void {
    for (const grant of this.#running) {
      if (grant.owner !== owner || grant.isCancelled || grant.remainingMs === Infinity) continue;
      this.#clearExpiry(grant);
      this.#expiries.set(grant, after(Math.max(0, grant.remainingMs), () => grant.owner === owner && grant.cancel()));
    }
  }

  /** Cancels the attempts of the selected connections. */
  giveUp(isSelected: (owner: Owner) => boolean): void {
    for (const grant of [...this.#running, ...Array.from(this.entries.values(), (entry) => entry.grant)]) {
      if (!isSelected(grant.owner)) continue;
      grant.isAnswered = true;
      grant.cancel();
      this.#clearExpiry(grant);
    }
  }

  #clearExpiry(grant: Grant): void {
    this.#expiries.get(grant)?.();
    this.#expiries.delete(grant);
  }

  /** No agent ever asks for some entries, such as those of a terminated session. */
  #sweep(): void {
    this.#sweepAtMs = steadyMs() + SWEEP_INTERVAL_MS;
    const stale = [...this.entries].filter(([, { grant }]) => grant.released.done && !isWanted(grant));
    for (const [id] of stale.slice(0, -MAX_STALE_ENTRIES)) {
      this.entries.delete(id);
      this.isComplete = false;
    }
    let keptBytes = 0;
    for (const [, { grant }] of stale.reverse()) {
      keptBytes += grant.keptBytes;
      if (keptBytes > MAX_STALE_BYTES) grant.dropOutcome();
    }
  }
}

function keyOf({ session, role }: RoleName): string {
  return `${role} ${session}`;
}

function isWanted(grant: Grant): boolean {
  return !grant.isAnswered && grant.remainingMs > 0;
}
