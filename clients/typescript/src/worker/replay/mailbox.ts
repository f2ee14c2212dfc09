import type { Payload } from "../../codecs/envelope.js";
import { Answer, type Pending } from "../transport/answer.js";
import type { MessageFrame, Take } from "../transport/frames.js";
import { declaredName } from "../transport/names.js";
import type { Requests } from "./requests.js";

export interface Delivery {
  readonly sender: string;
  readonly label: string;
  readonly payload: Payload;
  /** The role may now send to the sender. */
  readonly ready?: boolean;
  /** The sender's lane has ended. */
  readonly ended?: boolean;
  /** The lanes of the sender's family have ended. */
  readonly last?: boolean;
  /** In a reply of `dispatch`, the number of its item. */
  readonly item?: number;
}

interface Receiver {
  readonly from: string | undefined;
  answer: Answer<Delivery>;
}

/**
 * Matches messages to `receive` calls. A request cannot be withdrawn, so an aborted call leaves its request, and later
 * its message, to the next call.
 */
export class Mailbox {
  readonly #receivers = new Map<number, Receiver>();
  /** The requests that several messages answer. */
  readonly #batches = new Map<number, { deliveries: Delivery[]; answer: Answer<Delivery[]> }>();
  #unclaimed: Delivery[] = [];

  constructor(private readonly requests: Requests) {}

  get hasRequests(): boolean {
    return this.#receivers.size > 0 || this.#batches.size > 0;
  }

  get isEmpty(): boolean {
    return !this.hasRequests && this.#unclaimed.length === 0;
  }

  /** Resolves `answer` with the next message from `from`. */
  receive(from: string | undefined, answer: Answer<Delivery>): void {
    const delivery = this.take(from);
    if (delivery !== undefined) return answer.resolve(delivery);
    for (const receiver of this.#receivers.values()) {
      if (receiver.from === from && receiver.answer.done) {
        receiver.answer = answer;
        return;
      }
    }
    this.#receivers.set(this.requests.send({ type: "receive", from }), { from, answer });
  }

  /** Returns several messages from the members of a family. */
  receiveBatch(family: string, take: Take): Promise<Delivery[]> {
    const answer = new Answer<Delivery[]>();
    this.#batches.set(this.requests.send({ type: "receive", from: family, take }), { deliveries: [], answer });
    return answer.promise;
  }

  /** Removes the oldest unclaimed message from `from`. */
  take(from: string | undefined): Delivery | undefined {
    const index = this.#unclaimed.findIndex(({ sender }) => matches(from, sender));
    return index < 0 ? undefined : this.#unclaimed.splice(index, 1)[0];
  }

  /** Holds messages for `take`. They prevent a checkpoint, because the agent counts them as received. */
  keep(deliveries: readonly Delivery[]): void {
    this.#unclaimed = [...this.#unclaimed, ...deliveries];
  }

  /** Handles a `message` frame. */
  deliver({ request, from: sender, label, more, ready, ended, last }: MessageFrame, payload: Payload): void {
    const delivery = { sender, label, payload, ready, ended, last };
    const batch = this.#batches.get(request);
    batch?.deliveries.push(delivery);
    if (batch !== undefined && !more) {
      this.#batches.delete(request);
      batch.answer.resolve(batch.deliveries);
    }
    const own = this.#receivers.get(request);
    if (own === undefined) return;
    this.#receivers.delete(request);
    const waits = ({ from, answer }: Receiver): boolean => !answer.done && matches(from, sender);
    const receiver = own.answer.done ? [...this.#receivers.values()].find(waits) : own;
    if (receiver === undefined) this.#unclaimed.push(delivery);
    else receiver.answer.resolve(delivery);
  }

  /** The answers of the calls that have a request. */
  answers(): Pending[] {
    return [...this.#receivers.values(), ...this.#batches.values()].map(({ answer }) => answer);
  }

  clear(): void {
    this.#receivers.clear();
    this.#batches.clear();
    this.#unclaimed = [];
  }
}

/** `from` may name a family. */
function matches(from: string | undefined, sender: string): boolean {
  return from === undefined || from === sender || from.replace("[*]", "") === declaredName(sender);
}
