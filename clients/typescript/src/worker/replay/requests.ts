import type { Request } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Progress } from "./progress.js";

/** Numbers the requests of one instance. */
export class Requests {
  #last = 0;

  constructor(
    private readonly link: Link,
    private readonly progress: Progress,
    private readonly onActivity: () => void,
  ) {}

  /** Sends a request and returns its number. */
  send(request: Request): number {
    this.link.write({ ...request, request: this.next() });
    return this.#last;
  }

  /** Returns the number of a request that the caller is about to send. */
  next(): number {
    this.progress.noteCall();
    this.onActivity();
    return (this.#last += 1);
  }

  /** Records an event that is no call of the role, as a timer that nothing awaits. */
  mark(event: string): void {
    this.link.write({ type: "sleep", request: (this.#last += 1), key: this.progress.key(event), ms: 0 });
  }
}
