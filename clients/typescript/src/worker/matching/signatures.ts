/** Computes signatures of a role's requests, so that in a replay the agent gives each recorded outcome to the request that produced it. */

import { Digests, isRecord } from "../../codecs/digests.js";
import { shortDigest } from "../../source/text.js";
import type { Signature, Start } from "../transport/frames.js";
import type { Decodings } from "./decodings.js";

/** Names the digest scheme. Any change to the digests needs another. */
const VERSION = "ts1";
const DURATION = "@duration";
const DATE = "@date";
const MAX_ENTRIES = 256;
const MAX_FIELDS = 48;
const MAX_NAME_BYTES = 48;

export interface Argument {
  /** Must not be a name that a minifier has chosen. */
  readonly name: string;
  readonly value: unknown;
  /** The further names by which `varies` may refer to it. */
  readonly aliases?: readonly string[];
  /** It counts only if the record has it too. */
  readonly isOptional?: boolean;
}

export class Signatures {
  readonly isEnabled: boolean;
  /** The instance has made a request with a signature. */
  isUsed = false;
  /** `ctx.loaded` and its members. */
  readonly resources: ReadonlySet<unknown>;

  /** @param loaded The value of `ctx.loaded`. */
  constructor(
    { ledger }: Start,
    private readonly pauses: boolean,
    private readonly decodings: Decodings,
    loaded: unknown,
  ) {
    this.isEnabled = !ledger.nondeterministic;
    const members = isRecord(loaded) ? Object.values(Object.getOwnPropertyDescriptors(loaded)) : [];
    this.resources = new Set([loaded, ...members.map(({ value }): unknown => value)]);
  }

  /** For a child or a question, whose values have been encoded. */
  ofData(values: Record<string, unknown>): Signature | undefined {
    const list = Object.entries(values).map(([name, value]) => ({ name, value }));
    return this.isEnabled ? this.sign(list, [], true).signature : undefined;
  }

  /** Every wait and timer has a signature, so that edited code has to return to it. */
  ofWait(about: Signature | undefined, ms: number | undefined, date?: Date): Signature | undefined {
    if (!this.isEnabled) return undefined;
    const signature = about ?? { version: VERSION, arguments: [], ...(this.pauses && { pauses: true }) };
    const entries = signature.arguments.slice(0, MAX_ENTRIES - 1);
    if (date !== undefined) entries.push([DATE, Math.max(0, date.getTime()), true]);
    else if (ms !== undefined) entries.push([DURATION, ms, true]);
    return { ...signature, arguments: entries, varies: [DATE, DURATION] };
  }

  /** Also returns the entries of `varies` that refer to nothing. */
  sign(list: readonly Argument[], varies: readonly string[], isData = false): { signature: Signature; unused: string[] } {
    this.isUsed = true;
    const entries: Signature["arguments"] = [];
    const exempt = new Set(varies.filter((it) => it === "*"));
    const used = new Set(exempt);
    const namesOf = ({ name, aliases = [] }: Argument): string[] => [name, ...aliases];
    const bare = varies.filter((it) => !list.some((argument) => namesOf(argument).includes(it)));
    let isOpaque = false;
    for (const argument of list) {
      const name = Buffer.byteLength(argument.name) > MAX_NAME_BYTES ? String(shortDigest(argument.name)) : argument.name;
      const exempting = (path: string): string[] =>
        varies.filter((it) => namesOf(argument).some((own) => own + path === it) || (`.${it}` === path && bare.includes(it)));
      const digests = new Digests(argument.value, {
        maxFields: MAX_FIELDS,
        isData,
        resources: isData ? undefined : this.resources,
        isSeparate: (path) => exempting(path).length > 0,
        isDefault: (key, value) => this.decodings.isDefault(key, value),
      });
      for (const [path, { digest, isOptional }] of digests.fields) {
        for (const entry of exempting(path)) {
          used.add(entry);
          exempt.add(name + path);
        }
        // The agent pairs unknown names by digest, which suits a renamed parameter, but `{ debit: 5 }` is not `{ credit: 5 }`.
        entries.push([name + path, path === "" ? digest : shortDigest(`${path} ${digest}`), isOptional || argument.isOptional === true || argument.value === undefined]);
      }
      isOpaque ||= digests.isOpaque && !exempt.has(name);
    }
    const isExempt = (name: string): boolean => [...exempt].some((it) => name === it || name.startsWith(`${it}.`));
    const excess = entries.splice(MAX_ENTRIES - 1).filter(([name]) => !isExempt(name));
    if (excess.length > 0) entries.push(["...", shortDigest(excess.map(([, digest]) => digest).join()), false]);
    const signature: Signature = { version: VERSION, arguments: entries };
    if (exempt.size > 0) signature.varies = [...exempt].slice(0, MAX_ENTRIES);
    if (isOpaque) signature.opaque = true;
    if (this.pauses) signature.pauses = true;
    return { signature, unused: varies.filter((it) => !used.has(it)) };
  }
}
