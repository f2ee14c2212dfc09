import type { Matching } from "../transport/frames.js";
import type { Link } from "../transport/link.js";

/** Small facts that an instance leaves for the later instances of its role. They are no events, so a replay need not repeat them. */
export class Memos {
  readonly #values: Map<string, string>;

  /** @param stop Ends the instance because its replay differs. */
  constructor(
    private readonly link: Link,
    matching: Matching,
    readonly stop: (problem: string) => never,
  ) {
    this.#values = new Map(Object.entries(matching.memos ?? {}));
  }

  get(key: string): string | undefined {
    return this.#values.get(key);
  }

  /** The number of those whose keys have a prefix. */
  count(prefix: string): number {
    return [...this.#values.keys()].filter((key) => key.startsWith(prefix)).length;
  }

  /** Stores a fact until the role's next checkpoint. The first value of a key wins. */
  put(key: string, value: string): void {
    if (!this.#values.has(key)) this.link.write({ type: "memo", key, value });
  }

  putLasting(key: string, value: string): void {
    if (this.#values.has(key)) return;
    this.#values.set(key, value);
    this.link.write({ type: "memo", key, value, lasting: true });
  }

  /** Pauses the session at a signal of the wrong type, unless an operator has discarded that signal. */
  holdSignal(number: number, problem: string): void {
    const key = `mistyped/${number}`;
    if (this.#values.has(key)) return;
    this.link.write({ type: "memo", key, value: "", disputed: true });
    this.stop(problem);
  }

  /** Stops the replay, unless an operator has accepted this difference. */
  dispute(subject: string, problem: string): void {
    const key = `accepted/${subject.slice(0, 300)}`;
    if (this.#values.has(key)) return;
    this.link.write({ type: "memo", key, value: "", disputed: true });
    this.stop(`${problem}, or continue regardless with \`rekindle session resume --accept-changes\``);
  }
}
