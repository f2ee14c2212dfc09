/** Enforces `maxSteps`, an attached worker's limit on concurrent steps. It lends slots (places) to its agents; a `run` frame uses one. */

const STANDSTILL_MS = 60_000;
const KEEP_MS = 30_000;

export type PlaceFrame = { type: "reserve"; count: number } | { type: "unreserve"; count: number };

/** Those of one worker. Its connections take turns. */
export class Places {
  #free: number;
  readonly #requests = new Map<Loan, number>();
  #standstill: NodeJS.Timeout | undefined;
  #hasWarned = false;

  constructor(readonly count: number) {
    this.#free = count;
  }

  /** Lends this many more places to a connection, as they become free. */
  request(loan: Loan, count: number): void {
    this.#requests.set(loan, (this.#requests.get(loan) ?? 0) + count);
    this.#lend();
  }

  withdraw(loan: Loan): void {
    this.#requests.delete(loan);
  }

  /** With a negative count, takes places even if none is free. */
  addFree(count: number): void {
    this.#free += count;
    this.#lend();
  }

  #lend(): void {
    const lent = new Map<Loan, number>();
    for (const [loan, count] of this.#requests) {
      if (this.#free <= 0) break;
      this.#requests.delete(loan);
      if (count > 1) this.#requests.set(loan, count - 1);
      this.#free -= 1;
      lent.set(loan, (lent.get(loan) ?? 0) + 1);
    }
    for (const [loan, count] of lent) loan.extend(count);
    if (lent.size > 0) {
      clearTimeout(this.#standstill);
      this.#standstill = undefined;
    }
    if (this.#requests.size > 0 && !this.#hasWarned) this.#standstill ??= setTimeout(() => this.#warn(), STANDSTILL_MS).unref();
  }

  #warn(): void {
    if (this.#requests.size === 0) return;
    this.#hasWarned = true;
    const text = `steps have waited ${STANDSTILL_MS / 1000} s for a place, because none of the running ones has ended`;
    process.emitWarning(`${text} (maxSteps: ${this.count})`, "RekindleWarning");
  }
}

/** The places that one connection holds, until attempts take them. */
export class Loan {
  #held = 0;
  /** By instance. */
  readonly #unreadRuns = new Map<bigint, number>();

  constructor(
    private readonly places: Places,
    private readonly send: (header: { type: "reserved"; count: number }) => void,
  ) {}

  reserve(count: number): void {
    this.places.request(this, count);
  }

  /** Answers `reserve`. */
  extend(count: number): void {
    this.#held += count;
    this.send({ type: "reserved", count });
  }

  /** Frees places that no attempt has taken. */
  unreserve(count: number): void {
    this.#held -= count;
    this.places.addFree(count);
  }

  /** Counts a `run` frame, which its instance may never read. */
  noteRun(instance: bigint, hasReader: boolean): void {
    if (!hasReader) return this.unreserve(1);
    this.#unreadRuns.set(instance, (this.#unreadRuns.get(instance) ?? 0) + 1);
  }

  /** Passes the place of a `run` frame to its attempt. */
  take(instance: bigint): Place {
    this.#unreadRuns.set(instance, (this.#unreadRuns.get(instance) ?? 0) - 1);
    this.#held -= 1;
    return new Place(this.places);
  }

  /** Frees the places of an instance that reads no further frame. */
  forget(instance: bigint): void {
    this.unreserve(this.#unreadRuns.get(instance) ?? 0);
    this.#unreadRuns.delete(instance);
  }

  /** Running attempts keep their places beyond the connection. */
  close(): void {
    this.places.withdraw(this);
    this.#unreadRuns.clear();
    this.unreserve(this.#held);
  }
}

/** That of one attempt, until its code has ended. */
export class Place {
  #absences = 0;

  constructor(private readonly places: Places) {}

  /** Frees it permanently, or while the code waits for a session, whose steps may need it. */
  release(): void {
    this.#absences += 1;
    if (this.#absences === 1) this.places.addFree(1);
  }

  /** Passes it on to the compensation of a late success. That may wait for a lost agent, so the time is limited. */
  keepFor(compensation: Promise<unknown>): void {
    this.retake();
    const limit = new Promise((resolve) => setTimeout(resolve, KEEP_MS).unref());
    void Promise.race([Promise.allSettled([compensation]), limit]).then(() => this.release());
  }

  /** Ends a wait at once, because the steps that have the places may wait for a lock that the code holds. */
  retake(): void {
    this.#absences -= 1;
    if (this.#absences === 0) this.places.addFree(-1);
  }
}
