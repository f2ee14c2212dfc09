import type { Payload } from "../../codecs/envelope.js";
import { Answer, type Pending } from "./answer.js";
import type { FromWorker } from "./frames.js";
import type { Link } from "./link.js";

const INITIAL_CREDIT_BYTES = 8 << 20;
const FRAME_COST_BYTES = 64;

/** Sends the frames that cost credit, first come first served. */
export class Outbox {
  #creditBytes = INITIAL_CREDIT_BYTES;
  #waiting: { header: FromWorker; payload: Payload; answer: Answer<void> }[] = [];

  constructor(
    private readonly link: Link,
    private readonly onActivity: () => void,
  ) {}

  get isEmpty(): boolean {
    return this.#waiting.length === 0;
  }

  /** Resolves when the frame is sent. */
  emit(header: FromWorker, payload: Payload): Promise<void> {
    this.onActivity();
    if (this.#creditBytes > 0 && this.isEmpty) {
      this.#spend(header, payload);
      return Promise.resolve();
    }
    const answer = new Answer<void>();
    this.#waiting.push({ header, payload, answer });
    return answer.promise;
  }

  /** Handles a `credit` frame. */
  grant(bytes: number): void {
    this.#creditBytes += bytes;
    let sent = 0;
    for (const { header, payload, answer } of this.#waiting) {
      if (this.#creditBytes <= 0) break;
      this.#spend(header, payload);
      answer.resolve();
      sent += 1;
    }
    this.#waiting.splice(0, sent);
  }

  answers(): Pending[] {
    return this.#waiting.map(({ answer }) => answer);
  }

  clear(): void {
    this.#waiting = [];
  }

  #spend(header: FromWorker, payload: Payload): void {
    this.#creditBytes -= payload.body.length + FRAME_COST_BYTES;
    this.link.write(header, payload);
  }
}
