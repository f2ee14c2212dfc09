import { CancelledError } from "../../errors.js";
import type { Pending } from "../transport/answer.js";
import type { Link } from "../transport/link.js";
import type { Requests } from "./requests.js";
import { lineOf } from "../../source/sites.js";

/** Tracks what resumes the role's code, and whether that code may still call the agent. */
export class Gate {
  /** Are called whenever the role has blocked. */
  readonly onTurnEnd = new Set<() => void>();
  #isClosed = false;
  #cancellation: CancelledError | undefined;
  /** Whether `cancel` found no pending call to reject, so that the next call must throw. */
  #rejectsNextCall = false;
  #turns = 0;
  /** The role runs because of a frame, and has not blocked since. */
  #isInTurn = false;
  #isRaced = false;

  constructor(
    private readonly link: Link,
    private readonly requests: Requests,
    private readonly hasPendingCalls: () => boolean,
    private readonly onRace: () => void,
    private readonly isInCleanup: () => boolean,
  ) {}

  /** The role's code may no longer call the agent, because the role has failed or ended. */
  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Whether the current code runs inside `ctx.cleanup`. */
  get isProtected(): boolean {
    return this.isInCleanup();
  }

  /** Is set once the role has had `stop` or `cancel`. */
  get cancellation(): CancelledError | undefined {
    return this.#cancellation;
  }

  /** Counts the times that the role's code was resumed. */
  get turns(): number {
    return this.#turns;
  }

  get isInTurn(): boolean {
    return this.#isInTurn;
  }

  /** Something other than a frame has begun the current turn. */
  get isRaced(): boolean {
    return this.#isRaced;
  }

  close(): void {
    this.#isClosed = true;
  }

  /** Returns the error for the calls that the stop affects. */
  stop(reason: string): CancelledError {
    return (this.#cancellation ??= new CancelledError(reason));
  }

  cancel(reason: string, pending: readonly Pending[]): void {
    const error = this.stop(reason);
    this.#rejectsNextCall = pending.length === 0;
    for (const answer of pending) answer.reject(error);
  }

  /** Throws a cancellation that no call has received yet. */
  checkCancellation(): void {
    if (!this.#rejectsNextCall || this.isProtected) return;
    this.#rejectsNextCall = false;
    throw this.#cancellation;
  }

  beginTurn(): void {
    const turn = (this.#turns += 1);
    this.#isInTurn = true;
    this.#isRaced = false;
    // Streams and other sources of the standard library continue in further ticks.
    setImmediate(() => {
      if (this.#turns !== turn) return;
      this.#isInTurn = false;
      for (const listener of this.onTurnEnd) listener();
    });
  }

  /**
   * Notices that something other than the agent, such as `setTimeout`, resumed the role while a call was pending. A replay
   * answers that call at once, so the race could have another winner. A timer records the event: the agent then holds
   * back the later answers until the replay has come here too, and stops it if it does not.
   */
  checkTurn(origin?: Error): void {
    if (this.#isInTurn || this.#isClosed) return;
    this.beginTurn();
    this.#isRaced = true;
    this.onRace();
    if (!this.hasPendingCalls()) return;
    const line = lineOf(origin ?? new Error());
    const cause = `a timer or I/O outside ctx overtook a pending ctx call before ${line}`;
    this.requests.markRace(cause);
    this.link.warnOnce(`${cause}. A replay may stop there; use \`ctx.sleep\`, a \`timeout\` option or a step instead`);
  }
}
