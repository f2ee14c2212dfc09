/** Hands out items to whichever member of a family is free. */

import type { Context, DispatchOptions } from "../context.js";
import { UsageError } from "../errors.js";
import type { Instance } from "./instance.js";
import type { Delivery } from "./mailbox.js";

/** What a checkpoint inside `dispatch` saves. */
export interface Dispatching {
  free: string[];
  /** The members that have not been told to stop. */
  active: number;
  sent: number;
  /** The number of the item that each busy member has. */
  holding: Map<string, number>;
  size: number;
}

/** See `Context.dispatch`. */
export async function dispatch(
  ctx: Context,
  instance: Instance,
  family: string,
  items: Iterable<unknown> | AsyncIterable<unknown>,
  options: DispatchOptions<unknown>,
): Promise<Delivery[]> {
  const size = ctx.size(family);
  const pool = instance.start.families?.[family]?.pool;
  if (pool === undefined) {
    throw new UsageError(
      `\`ctx.dispatch\` needs a loop in which \`${ctx.role}\` chooses between an item and a stop message for each ` +
        `\`${family}[i]\`; the protocol has none`,
    );
  }
  const { progress } = instance;
  // A role resumes from its first line, so it may save here only if it knows how to come back.
  const { dispatching, checkpointCalls } = progress.position;
  let maySave = "state" in options || (!progress.hasCalledAgent && (dispatching !== undefined || checkpointCalls === 0));
  const free = pool.asks_first ? [] : Array.from({ length: size }, (_, index) => `${family}[${index + 1}]`);
  const resumed = progress.resumeDispatch();
  // At the start and after a resize, every lane is at the head of its loop.
  const position: Dispatching =
    resumed?.size === size ? resumed : { free, active: size, sent: resumed?.sent ?? 0, holding: new Map(), size };
  const source = skipping(items, position.sent);
  const replies: { item: number; delivery: Delivery }[] = [];
  for (;;) {
    for (const member of position.free.splice(0)) {
      const keys = progress.keysMade;
      const next = await source.next();
      // A source that runs steps cannot be skipped forward, because that would run them again.
      maySave &&= progress.keysMade === keys;
      await ctx.send(member, next.done ? pool.stop : pool.item, next.value);
      position.holding.delete(member);
      if (next.done) position.active -= 1;
      else position.holding.set(member, position.sent++);
    }
    if (position.active === 0) return replies.sort((a, b) => a.item - b.item).map(({ delivery }) => delivery);
    for (const delivery of await instance.receiveBatch(family, "available")) {
      const item = position.holding.get(delivery.sender);
      if (item !== undefined && delivery.payload.contentType !== "") replies.push({ item, delivery });
      if (delivery.ready) position.free.push(delivery.sender);
      else if (delivery.ended && position.holding.delete(delivery.sender)) position.active -= 1;
    }
    if (maySave && replies.length === 0) {
      progress.position.dispatching = position;
      const saved = ctx.checkpoint(options.state);
      progress.position.dispatching = undefined;
      await saved;
    }
  }
}

async function* skipping<T>(items: Iterable<T> | AsyncIterable<T>, count: number): AsyncGenerator<T, undefined> {
  let left = count;
  for await (const item of items) {
    if (left === 0) yield item;
    else left -= 1;
  }
  return undefined;
}
