/** The items that `dispatch` hands out. */

import { createHash } from "node:crypto";

import { type Payload, checkSize } from "../codecs/envelope.js";
import * as plain from "../codecs/plain.js";
import { UsageError } from "../errors.js";

/** The digest covers so much of each end of an item, which bounds its cost for large items. */
const SAMPLE_BYTES = 32 << 10;

/** Encodes the items, and keeps a digest of them, so that a restored role notices if they have changed. */
export class Source {
  readonly #items: AsyncIterator<unknown>;
  readonly #hash = createHash("sha256");

  constructor(items: Iterable<unknown> | AsyncIterable<unknown>) {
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
    const item = checkSize(plain.encode(next.value), "the message");
    const { body } = item;
    this.#hash.update(`${body.length}:`).update(body.subarray(0, SAMPLE_BYTES));
    this.#hash.update(body.subarray(Math.max(SAMPLE_BYTES, body.length - SAMPLE_BYTES)));
    return item;
  }

  /** Passes over the items that were sent before a checkpoint. Throws `UsageError` unless they have this digest. */
  async skip(count: number, digest: string | undefined): Promise<void> {
    for (let skipped = 0; skipped < count; skipped++) await this.take();
    if (digest === undefined || digest === this.digest) return;
    throw new UsageError(
      `\`items\` must yield the same items on replay, but they differ from the ${count} that \`ctx.dispatch\` sent ` +
        "before its checkpoint; fix their order, for example by sorting them, or produce them in a step",
    );
  }
}
