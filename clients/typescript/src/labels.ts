/** Checks the labels (key-value tags) that roles give a session, and provides those that roles and steps read. */

import { UsageError } from "./errors.js";

const LABELS = 32;
const LABEL_BYTES = 256;

/** The values of labels by their names. */
export type Labels = Readonly<Record<string, string>>;

/** @internal Returns a valid label without lone surrogates, which are not valid UTF-8, or throws `UsageError`. */
export function checkLabel(key: string, value: unknown): [string, string] {
  const label: [Buffer, Buffer] = [Buffer.from(String(key)), Buffer.from(String(value))];
  if (label.some((text) => text.length > LABEL_BYTES)) {
    throw new UsageError(`the key and the value of a label have at most ${LABEL_BYTES} bytes each`);
  }
  return [label[0].toString(), label[1].toString()];
}

/** @internal Returns valid labels, or throws `UsageError`. */
export function checkLabels(labels: Labels = {}): Labels {
  if (typeof labels !== "object" || labels === null || Symbol.iterator in labels) {
    throw new UsageError('`labels` must be an object such as `{ tenant: "ada" }`');
  }
  const entries = Object.entries(labels);
  if (entries.length > LABELS) throw new UsageError(`a session has at most ${LABELS} labels, but \`labels\` has ${entries.length}`);
  return Object.fromEntries(entries.map(([key, value]) => checkLabel(key, value)));
}

/** @internal A copy of the labels with which a session started. `used` names what needs them. */
export function startLabels({ ledger }: { ledger: { labels?: Labels } }, used: string): Labels {
  if (ledger.labels === undefined) throw new UsageError(`\`${used}\` needs feature level 12`);
  return { ...ledger.labels };
}
