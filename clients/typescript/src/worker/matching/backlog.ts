import { ANSWERS, type Recorded } from "../transport/frames.js";
import { reaches } from "../transport/names.js";

/** The recorded requests that a replay has yet to repeat. */
export class Backlog {
  #answers: number;
  #sends: number;
  #outputs: number;
  readonly #keys: Set<string>;
  #hasRun = false;

  constructor(private readonly recorded: Recorded | undefined) {
    this.#answers = recorded?.answers ?? 0;
    this.#sends = recorded?.sends ?? 0;
    this.#outputs = recorded?.outputs ?? 0;
    this.#keys = new Set(recorded?.keys);
  }

  /** Whether the agent may hold a request until it knows that the role is blocked. */
  get isMatching(): boolean {
    return this.recorded !== undefined && !this.#hasRun;
  }

  /** Whether the last answer was a recorded one. */
  get isReplayed(): boolean {
    return this.isMatching && this.#answers >= 0;
  }

  isOutstanding(round: number): boolean {
    const isOpen = [...this.#keys].some((key) => parseInt(key) >= round);
    return isOpen || !this.hasPassedEvents;
  }

  /** Whether the record may have the request with this key, which the role is about to make. */
  mayHaveRecorded(key: string): boolean {
    return this.#keys.has(key) || !this.hasPassedEvents;
  }

  /** Whether at most open requests remain. */
  get hasPassedEvents(): boolean {
    return this.#answers <= 0 && this.#sends <= 0 && this.#outputs <= 0;
  }

  /** Whether the role has yet to repeat a request of this name that was open. */
  awaits(name: string): boolean {
    return [...this.#keys].some((key) => key.includes(`/${name}/`));
  }

  noteFrame(type: string): void {
    if (ANSWERS.has(type)) this.#answers -= 1;
    if (type === "stop" || type === "cancel") this.#keys.clear();
    if (type !== "run") return;
    this.#hasRun = true;
    this.#answers = 0;
  }

  noteKey(key: string): void {
    this.#keys.delete(key);
  }

  noteSend(to: string): void {
    if (this.#sends > 0 && reaches(to, this.recorded?.peer ?? "")) this.#sends -= 1;
  }

  noteOutput(): void {
    this.#outputs -= 1;
  }
}
