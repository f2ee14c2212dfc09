/**
 * Gives the `rekindle` binary the payloads and choices of the roles that a test plays in place of another service or a client, and collects
 * the messages that those roles receive.
 */

import { type Payload, checkSize } from "../codecs/envelope.js";
import { decode, encode } from "../codecs/plain.js";
import type { Message } from "../context.js";
import { UsageError } from "../errors.js";
import type { Cluster, Directive } from "./cluster.js";
import type { TestOptions } from "./options.js";

const MAX_RUNS = 100;
const MAX_ROUNDS = 2;

type Options = Pick<TestOptions, "play" | "choices" | "explore" | "maxRuns" | "maxRounds">;

export class Cast {
  /** The fields of the request `search`. */
  readonly fields: { play: string[]; choices: Record<string, string[]>; explore: object | null };
  /** A value or a function, by role and label. */
  readonly #payloads: Map<string, Map<string, unknown>>;
  /** The directives `received` since the last `compute` or `outcome`, by receiver. */
  #received: Record<string, Message[]> = {};

  constructor({ play = {}, choices = {}, explore, maxRuns = MAX_RUNS, maxRounds = MAX_ROUNDS }: Options) {
    for (const [name, bound] of Object.entries({ maxRuns, maxRounds })) {
      if (!(Number.isInteger(bound) && bound > 0)) throw new UsageError(`\`${name}\` must be a positive integer`);
    }
    this.#payloads = payloadsByRole(play);
    const bounds = explore ? { max_runs: maxRuns, max_rounds: maxRounds } : null;
    this.fields = { play: [...this.#payloads.keys()], choices: choicesByRole(choices), explore: bounds };
  }

  get isEmpty(): boolean {
    const { play, choices, explore } = this.fields;
    return play.length === 0 && Object.keys(choices).length === 0 && explore === null;
  }

  sendPayloads(cluster: Cluster): void {
    for (const [role, payloads] of this.#payloads) {
      for (const [label, payload] of payloads) {
        if (typeof payload === "function") cluster.request("payload", { role, label, is_computed: true });
        else cluster.request("payload", { role, label }, encodePayload(role, label, payload));
      }
    }
  }

  receive({ role, sender, label }: Directive & { type: "received" }, payload: Payload): void {
    const index = /\[(\d+)\]$/.exec(sender)?.[1];
    (this.#received[role] ??= []).push({ sender, index: index === undefined ? undefined : Number(index), label, payload: decode(payload) });
  }

  /** Removes the collected messages, and returns them. */
  takeReceived(): Record<string, Message[]> {
    const received = this.#received;
    this.#received = {};
    return received;
  }

  /** Answers the directive `compute`. */
  async compute(cluster: Cluster, role: string, label: string): Promise<void> {
    const compute = this.#payloads.get(role)?.get(label) as (received: Message[]) => unknown;
    const [received = []] = Object.values(this.takeReceived());
    cluster.request("computed", {}, encodePayload(role, label, await compute(received)));
  }
}

function encodePayload(role: string, label: string, payload: unknown): Payload {
  return checkSize(encode(payload), `the payload of \`${label}\` from \`${role}\``);
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function isNames(value: unknown): value is string[] {
  return Array.isArray(value) && value.every((name) => typeof name === "string");
}

function payloadsByRole(play: unknown): Map<string, Map<string, unknown>> {
  if (isNames(play)) return new Map(play.map((role) => [role, new Map<string, unknown>()]));
  if (!isRecord(play)) throw new UsageError('`play` must be like `{ bank: { paid: receipt } }` or `["bank"]`');
  return new Map(
    Object.entries(play).map(([role, payloads]) => {
      if (isRecord(payloads)) return [role, new Map(Object.entries(payloads))];
      const hint = `to select a branch, pass \`choices: { ${role}: [LABEL] }\``;
      throw new UsageError(`\`play\` needs the payloads of \`${role}\` by label\nhint: ${hint}`);
    }),
  );
}

function choicesByRole(choices: unknown): Record<string, string[]> {
  const problem = '`choices` must be like `{ bank: ["held", "paid"] }`; `play` takes the payloads';
  if (!isRecord(choices)) throw new UsageError(problem);
  return Object.fromEntries(
    Object.entries(choices).map(([role, labels]) => {
      const list: unknown = typeof labels === "string" ? [labels] : labels;
      if (!isNames(list)) throw new UsageError(problem);
      return [role, list];
    }),
  );
}
