import { CURRENT, EARLIER, type Rules } from "../../editions.js";
import type { Start } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Memos } from "./memos.js";

/** The agent reads it too. Its value is the number of the role's earlier calls of `ctx.checkpoint`. */
const MEMO = "edition/3";

/** Decides which rules a role follows. One that has begun under an earlier edition changes at its next checkpoint. */
export class Edition {
  #rules = EARLIER;

  /** @param ofApp The rules of the edition that the app's code names. */
  constructor(
    readonly ofApp: Rules,
    private readonly start: Start,
    private readonly memos: Memos,
    private readonly link: Link,
  ) {}

  /** Those that the role follows now. */
  get rules(): Rules {
    return this.#rules;
  }

  /** Whether the agent supports edition 3, and accepts its frames. */
  get isSupported(): boolean {
    return this.start.ledger?.stops === true;
  }

  /**
   * Is called when the role starts, and at each call of `ctx.checkpoint`.
   *
   * @param mayChange Whether the role has repeated its record, is not stopped, and awaits no timer or child.
   */
  follow(checkpointCalls: number, mayChange: () => boolean): void {
    if (this.#rules === CURRENT) return;
    if (!this.isSupported) {
      if (this.ofApp === CURRENT) this.link.warnOnce("`edition: 3` acts as edition 2 until all nodes and agents are upgraded");
      return;
    }
    const changes = this.ofApp === CURRENT && this.memos.get(MEMO) === undefined && !this.start.stopping && mayChange();
    if (changes) this.memos.putLasting(MEMO, String(checkpointCalls));
    if (checkpointCalls >= Number(this.memos.get(MEMO) ?? Infinity)) this.#rules = CURRENT;
  }

  /** The agent sends `stop` only to a role that has the memo, even if a rollback has taken it back before that checkpoint. */
  noteStop(): void {
    this.#rules = CURRENT;
  }
}
