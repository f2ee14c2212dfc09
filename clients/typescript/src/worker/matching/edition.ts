import { CURRENT, EARLIER, EARLIER_LIFELONG, LIFELONG, type LifelongRules, type Rules, writesCurrentFormat } from "../../editions.js";
import type { Start } from "../transport/frames.js";
import type { Memos } from "./memos.js";

/** The agent reads it too. Its value is the number of the role's earlier calls of `ctx.checkpoint`. */
const MEMO = "edition/3";
/** Is missing in a role that release 0.9.0 or an earlier one has begun. */
const LIFELONG_MEMO = "rules/4";

/** Decides which rules a role follows. One whose journal has begun without the memo keeps the earlier rules until its next checkpoint. */
export class Edition {
  #rules = EARLIER;

  constructor(
    private readonly start: Start,
    private readonly memos: Memos,
  ) {}

  /** Those that the role follows now. */
  get rules(): Rules {
    return this.#rules;
  }

  get lifelong(): LifelongRules {
    return this.memos.get(LIFELONG_MEMO) === undefined ? EARLIER_LIFELONG : LIFELONG;
  }

  /** Is called, before `follow`, for a role that has nothing to replay. One that a rollback has taken back to its start has the other memo. */
  begin(): void {
    if (this.memos.get(MEMO) === undefined && writesCurrentFormat() && !this.start.stopping) this.memos.putLasting(LIFELONG_MEMO, "");
  }

  /**
   * Is called when the role starts, and at each call of `ctx.checkpoint`.
   *
   * @param mayChange Whether the role has repeated its record, is not stopped, and awaits no timer or child.
   */
  follow(checkpointCalls: number, mayChange: () => boolean): void {
    if (this.#rules === CURRENT) return;
    const changes = this.memos.get(MEMO) === undefined && writesCurrentFormat() && !this.start.stopping && mayChange();
    if (changes) this.memos.putLasting(MEMO, String(checkpointCalls));
    if (checkpointCalls >= Number(this.memos.get(MEMO) ?? Infinity)) this.#rules = CURRENT;
  }

  /** The agent sends `stop` only to a role that has the memo, even if a rollback has taken it back before that checkpoint. */
  noteStop(): void {
    this.#rules = CURRENT;
  }
}
