/** Implements `ctx.dispatch`, which hands out items to whichever member of a role family, such as `trainer[3]`, is free. */

import { NO_VALUE, type Payload } from "../../codecs/envelope.js";
import type { DispatchOptions } from "../../context.js";
import { UsageError } from "../../errors.js";
import type { Delivery } from "../replay/mailbox.js";
import type { Dispatching } from "../replay/progress.js";
import type { Pool, Start } from "../transport/frames.js";
import { type Caller, encodeRecorded } from "./caller.js";
import { Source } from "./source.js";

/** The label of the message that the runtime sends for a member that stays down. */
const CRASH = "crash";

/** What `dispatch` needs of the role's context. */
export interface Feeder {
  readonly instance: Caller;
  /** The size of the family. */
  readonly size: number;
  send(to: string, label: string, payload: Payload): Promise<void>;
  checkpoint(position: Dispatching): Promise<void>;
}

/** See `Context.dispatch`. */
export async function dispatch(
  feeder: Feeder,
  family: string,
  items: Iterable<unknown> | AsyncIterable<unknown>,
  options: DispatchOptions<unknown>,
): Promise<Delivery[]> {
  const { instance, size } = feeder;
  const pool = selectPool(instance.start, family, options.label);
  const { progress } = instance;
  // A role resumes from its first line, so it may save here only if it knows how to come back.
  const { dispatching, checkpointCalls } = progress.position;
  const maySave = "state" in options || (progress.calls === 0 && (dispatching !== undefined || checkpointCalls === 0));
  const resumed = progress.resumeDispatch();
  if (resumed?.label !== undefined && resumed.label !== pool.item) {
    throw new UsageError(
      `the role resumes inside the \`ctx.dispatch\` of \`${resumed.label}\`, but called that of \`${pool.item}\`; ` +
        "pass a `state` with which it skips the pools that have finished",
    );
  }
  const position = resumed?.size === size ? resumed : atHead(pool, family, size, resumed);
  position.draws = progress.draws.last;
  position.randoms = progress.randoms.last;
  position.label = pool.item;
  // A restored role would repeat the calls of the source or of another task, so those end the checkpoints.
  let ownCalls = progress.calls;
  const source = new Source(items, (item) => encodeRecorded(instance, item));
  const waiting = (position.waiting ??= resumed?.waiting ?? []);
  const reassigned = (position.reassigned ??= resumed?.reassigned ?? new Set());
  const { holding } = position;
  if (resumed) await source.skip(resumed.sent, resumed.digest, new Set([...waiting, ...holding.values()]));
  const crashed = (progress.position.crashed ??= new Map<string, number>());
  const replies: (Delivery & { item: number })[] = [];
  const nextItem = async (): Promise<number | undefined> => {
    const item = await source.take();
    if (item === undefined) return waiting.shift();
    source.unfinished.set(position.sent, item);
    return position.sent++;
  };
  const giveUp = (item: number, sender: string): void => {
    instance.link.log("error", `item ${item} of \`${family}\` is a dead letter, because \`${sender}\` crashed`);
    replies.push({ item, sender, label: CRASH, payload: NO_VALUE });
  };
  const feedFreeMembers = async (): Promise<void> => {
    for (const member of position.free.splice(0)) {
      const item = crashed.get(member) === size ? undefined : await nextItem();
      ownCalls += 1;
      if (item === undefined) retire(position, member);
      else holding.set(member, item);
      await feeder.send(member, item === undefined ? pool.stop : pool.item, source.unfinished.get(item ?? -1) ?? NO_VALUE);
    }
  };
  await feedFreeMembers();
  while (position.active > 0) {
    ownCalls += 1;
    for (const delivery of await instance.waits.mailbox.receiveBatch(family, "available")) {
      const item = holding.get(delivery.sender);
      if (delivery.label === CRASH) crashed.set(delivery.sender, size);
      if (item !== undefined && delivery.label === CRASH && !reassigned.has(item)) {
        reassigned.add(item);
        waiting.push(item);
        holding.delete(delivery.sender);
      } else if (item !== undefined) {
        if (delivery.label === CRASH) giveUp(item, delivery.sender);
        else if (delivery.payload.contentType !== "") replies.push({ ...delivery, item });
        if (delivery.ready || delivery.ended) source.unfinished.delete(item);
        if (delivery.ready) holding.delete(delivery.sender);
      }
      if (!delivery.ended) {
        if (delivery.ready) position.free.push(delivery.sender);
      } else if (retire(position, delivery.sender) && delivery.ready && !delivery.last) {
        // A crashed member gets no item, but its lane may have to be ended.
        ownCalls += 1;
        await feeder.send(delivery.sender, pool.stop, NO_VALUE);
      }
    }
    // A resize needs a checkpoint with every lane at the head of its loop. If members ask, that is after the sends.
    if (pool.asks_first) await feedFreeMembers();
    if (maySave && progress.calls === ownCalls && replies.length === 0 && position.active > 0) {
      await feeder.checkpoint({ ...position, digest: source.digest });
    }
    await feedFreeMembers();
  }
  if ((await source.take()) !== undefined) {
    throw new UsageError(`every member of \`${family}\` has ended after ${position.sent} items, and more remain`);
  }
  for (const item of waiting) giveUp(item, family);
  return replies.sort((a, b) => a.item - b.item);
}

/** Returns whether the member was active. */
function retire(position: Dispatching, member: string): boolean {
  position.holding.delete(member);
  position.retired ??= new Set();
  if (position.retired.has(member)) return false;
  position.retired.add(member);
  position.active -= 1;
  return true;
}

/** The position at the start and after a resize, when every lane is at the head of its loop. */
function atHead(pool: Pool, family: string, size: number, resumed: Dispatching | undefined): Dispatching {
  const members = Array.from({ length: size }, (_, index) => `${family}[${index + 1}]`);
  // A member's next request may carry its reply to the item that it got before the resize.
  const held = [...(resumed?.holding ?? [])].filter(([member]) => pool.asks_first && members.includes(member));
  return { free: pool.asks_first ? [] : members, active: size, sent: resumed?.sent ?? 0, holding: new Map(held), size };
}

function selectPool({ role, families }: Start, family: string, label: string | undefined): Pool {
  const pool = families?.[family]?.pool;
  const pools = families?.[family]?.pools ?? (pool === undefined ? [] : [pool]);
  const selected = label === undefined ? pool : pools.find(({ item }) => item === label);
  if (selected !== undefined) return selected;
  if (pools.length === 0) {
    throw new UsageError(
      `\`ctx.dispatch\` needs a loop in which \`${role}\` chooses between an item and a stop message for each ` +
        `\`${family}[i]\`; the protocol has none`,
    );
  }
  const problem = label === undefined ? "several pools" : `no pool with the item label \`${label}\``;
  const labels = pools.map(({ item }) => `\`${item}\``).join(", ");
  throw new UsageError(`\`${role}\` has ${problem} over \`${family}\`; set the option \`label\` to one of: ${labels}`);
}
