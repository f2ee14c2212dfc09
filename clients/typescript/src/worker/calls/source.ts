/** Reads and encodes the items that `ctx.dispatch` sends to a pool's members, and notices if they differ after a checkpoint. */

import { createHash } from "node:crypto";

import { type Payload, checkSize } from "../../codecs/envelope.js";
import { UsageError } from "../../errors.js";

/** Encodes the items, and keeps a digest of them, so that a restored role notices if they have changed. */
export class Source {
  readonly #items: AsyncIterator<unknown>;
  /** The items that may have to be handed out again, by number. */
  readonly unfinished = new Map<number, Payload>();
  readonly #hash = createHash("sha256");

  constructor(
    items: Iterable<unknown> | AsyncIterable<unknown>,
    private readonly encode: (item: unknown) => Payload,
  ) {
    this.#items = (async function* () {
      for await (const item of items) yield item;
    })();
  }

  /** Identifies the items taken so far, and their order. */
  get digest(): string {
    return this.#hash.copy().digest("hex");
  }

  /** Returns the next item, or `undefined` at the end. */
  async take(): Promise<Payload | undefined> {
    const next = await this.#items.next();
    if (next.done) return undefined;
    const item = checkSize(this.encode(next.value), "the message");
    this.#hash.update(`${item.body.length}:`).update(item.body);
    return item;
  }

  /** Passes over the items that were sent before a checkpoint. Throws `UsageError` unless they have this digest. */
  async skip(count: number, digest: string | undefined, unfinished: ReadonlySet<number>): Promise<void> {
    for (let number = 0; number < count; number++) {
      const item = await this.take();
      if (item !== undefined && unfinished.has(number)) this.unfinished.set(number, item);
    }
    if (digest === undefined || digest === this.digest) return;
    throw new UsageError(
      `\`items\` must yield the same items on replay, but they differ from the ${count} that \`ctx.dispatch\` sent ` +
        "before its checkpoint; fix their order, for example by sorting them, or produce them in a step",
    );
  }
}
