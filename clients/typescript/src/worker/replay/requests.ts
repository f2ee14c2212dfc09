import type { Memos } from "../matching/memos.js";
import type { Request } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Progress } from "./progress.js";

/** Numbers the requests of one instance. */
export class Requests {
  #last = 0;

  constructor(
    private readonly link: Link,
    private readonly progress: Progress,
    private readonly memos: Memos,
    private readonly onActivity: () => void,
  ) {}

  /** The number of the latest request. */
  get last(): number {
    return this.#last;
  }

  /** Sends a request and returns its number. */
  send(request: Request): number {
    this.link.write({ ...request, request: this.next() });
    return this.#last;
  }

  /** Returns the number of a request that the caller is about to send. */
  next(): number {
    this.#repeatMarkers();
    this.progress.noteCall();
    this.onActivity();
    return (this.#last += 1);
  }

  /** Records that a timer or I/O overtook a call, as a timer that nothing awaits. Its key keeps the text of the first run. */
  markRace(cause: string): void {
    const race = this.progress.key("race", true);
    this.memos.put(race, cause);
    this.memos.put(`${race}/after`, String(this.progress.keyedCalls));
    const key = this.progress.key(this.memos.get(race) ?? cause, true);
    this.link.write({ type: "sleep", request: (this.#last += 1), key, ms: 0 });
  }

  /** Sends the recorded markers that the role has passed. Whether it overtakes a call on the way depends on timing. */
  #repeatMarkers(): void {
    for (;;) {
      const race = this.progress.peekKey("race");
      const cause = this.memos.get(race);
      if (cause === undefined || this.progress.keyedCalls <= Number(this.memos.get(`${race}/after`) ?? Infinity)) return;
      this.markRace(cause);
    }
  }
}
