/**
 * Decides which session id a role sees in a forked session, also in callback URLs: the original's while it replays the original's events,
 * and then its own.
 */

import { ANSWERS, type Borrowed, type Start } from "../transport/frames.js";
import { reaches } from "../transport/names.js";

export class Lineage {
  /** The number of answers that the role has had. */
  answers = 0;
  readonly #start: Start;
  /** With the answers and sends that are left of each. */
  readonly #originals: Borrowed[];

  constructor(start: Start) {
    this.#start = start;
    this.#originals = (start.ledger.fork?.originals ?? []).map((original) => ({ ...original }));
  }

  get session(): string {
    return (this.#current ?? this.#start).session;
  }

  get isBorrowing(): boolean {
    return this.#current !== undefined;
  }

  /** Whether the role's last answer is one of an original. */
  get isAnswerBorrowed(): boolean {
    return this.#originals.some(({ answers }) => answers >= 0);
  }

  get #current(): Borrowed | undefined {
    return this.#originals.find(({ answers, sends }) => answers > 0 || (answers === 0 && sends > 0));
  }

  noteFrame(type: string): void {
    if (!ANSWERS.has(type)) return;
    this.answers += 1;
    for (const original of this.#originals) original.answers -= 1;
  }

  noteSend(to: string): void {
    for (const original of this.#originals) if (reaches(to, original.peer)) original.sends -= 1;
  }

  /** The session in the URL of the callback with this key, and the text from which its token derives. */
  callback(key: string): { session: string; purpose: string } {
    const { ledger, session } = this.#start;
    const renewal = ledger.callbacks?.[key];
    const owner = ledger.fork?.callbacks[key] ?? (renewal === undefined ? this.#current?.session : undefined);
    const execution = renewal ?? (owner === undefined ? ledger.fork?.execution : undefined);
    return { session: owner ?? session, purpose: execution === undefined ? key : `${key}@${execution}` };
  }
}
