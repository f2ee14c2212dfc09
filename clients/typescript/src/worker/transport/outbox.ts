import type { Payload } from "../../codecs/envelope.js";
import { Answer, type Pending } from "./answer.js";
import type { FromWorker } from "./frames.js";
import type { Grant } from "./grant.js";
import type { Link } from "./link.js";

const INITIAL_CREDIT_BYTES = 8 << 20;
const FRAME_COST_BYTES = 64;

/** Sends the frames that cost credit, first come first served. */
export class Outbox {
  #creditBytes = INITIAL_CREDIT_BYTES;
  #waiting: { header: FromWorker; payload: Payload; grant?: Grant; opening?: FromWorker; answer: Answer<void> }[] = [];
  #isWaived = false;

  constructor(
    private readonly link: Link,
    private readonly onActivity: () => void,
  ) {}

  get isEmpty(): boolean {
    return this.#waiting.length === 0;
  }

  /** Resolves when the frame is sent. The stream of an attempt passes through its grant. `opening` goes directly before the frame. */
  emit(header: FromWorker, payload: Payload, grant?: Grant, opening?: FromWorker): Promise<void> {
    this.onActivity();
    if (this.#isWaived ? grant !== undefined : this.#creditBytes > 0 && this.isEmpty) {
      this.#spend(header, payload, grant, opening);
      return Promise.resolve();
    }
    const answer = new Answer<void>();
    this.#waiting.push({ header, payload, grant, opening, answer });
    return answer.promise;
  }

  /** Handles a `credit` frame. */
  grant(bytes: number): void {
    this.#creditBytes += bytes;
    let sent = 0;
    for (const { header, payload, grant, opening, answer } of this.#waiting) {
      if (this.#creditBytes <= 0) break;
      this.#spend(header, payload, grant, opening);
      answer.resolve();
      sent += 1;
    }
    this.#waiting.splice(0, sent);
  }

  /** No more credit comes. Attempts with a grant need none from now on, and the role stays suspended. */
  waive(): void {
    this.#isWaived = true;
    for (const { payload, grant, answer } of this.#waiting.splice(0)) {
      if (grant === undefined) continue;
      grant.stream(payload);
      answer.resolve();
    }
  }

  /** Drops the messages that wait for credit, and returns their answers. */
  withdrawSends(): Pending[] {
    const sends = this.#waiting.filter(({ header }) => header.type === "send");
    this.#waiting = this.#waiting.filter(({ header }) => header.type !== "send");
    return sends.map(({ answer }) => answer);
  }

  answers(): Pending[] {
    return this.#waiting.map(({ answer }) => answer);
  }

  clear(): void {
    this.#waiting = [];
  }

  #spend(header: FromWorker, payload: Payload, grant: Grant | undefined, opening: FromWorker | undefined): void {
    if (opening !== undefined) this.link.write(opening);
    this.#creditBytes -= payload.body.length + FRAME_COST_BYTES;
    if (grant === undefined) this.link.write(header, payload);
    else grant.stream(payload);
  }
}
