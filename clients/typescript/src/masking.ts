/**
 * Masks the environment's credentials in text that people read: previews, errors, logs and spans.
 *
 * Invariant: no code receives masked text. The journal has its values and errors in the bodies of frames.
 */

import { steadyMs } from "./real-time.js";

const MASK = "***";
const MIN_CREDENTIAL_CHARACTERS = 8;
const RECOGNISABLE_CHARACTERS = 6;
/** Reading the environment for each step would be slow. */
const MAX_AGE_MS = 100;
const NAME = /^(?!.*_(FILE|PATH|DIR|NAMES?)$).*(KEY|TOKEN|SECRET|PASSWORD|AUTHORIZATION)S?(_|\d|$)/i;
const URL_PASSWORD = /:\/\/[^:/@]*:([^/]+)@/;
const SHAPES = /\bsk-[\w-]{16,}|(?<=Bearer )[\w.~+/=-]{16,}/g;
/** Precedes each place at which a preview was shortened. */
const CUT = /(?=…|['"`]\.\.\. \d+ more)/;

/** Longest first, because one may contain another. A key stays here after the app has removed it from its environment. */
let spellings: string[] = [];
let readAt = -Infinity;
/** Is read before the app can remove them from its environment. */
const numbers = new Set(declaredSecrets().filter(isNumeric));

/** The declared secrets that could match a part of a number. The agent's mask spares numbers only in plain JSON. */
export function numericSecrets(): readonly string[] {
  return [...numbers];
}

function declaredSecrets(): string[] {
  return (process.env["REKINDLE_SECRET_NAMES"] ?? "").split(",").map((name) => process.env[name]?.trim() ?? "");
}

function isNumeric(secret: string): boolean {
  return /^[\d.+e-]+$/.test(secret);
}

/** Replaces each declared secret, and each credential of the environment, with asterisks. */
export function maskSecrets(text: string): string {
  readEnvironment();
  return mask(text);
}

/** Like {@link maskSecrets}, for text that every step has. */
export function maskPreview(text: string): string {
  if (steadyMs() - readAt > MAX_AGE_MS) readEnvironment();
  return mask(text);
}

function readEnvironment(): void {
  const values = declaredSecrets();
  for (const value of values.filter(isNumeric)) numbers.add(value);
  for (const [name, value = ""] of Object.entries(process.env)) {
    const whole = NAME.test(name) || /^sk[-_]/.test(value) ? value.trim().replace(/^Bearer /, "") : "";
    const found = [whole, ...whole.split("\n"), URL_PASSWORD.exec(value)?.[1] ?? ""];
    values.push(...found.filter(({ length }) => length >= MIN_CREDENTIAL_CHARACTERS));
  }
  const spell = (value: string): string[] => [value, value.replace(/\s+/g, " "), JSON.stringify(value).slice(1, -1), encodeURIComponent(value)];
  spellings = [...new Set([...spellings, ...values.filter(Boolean).flatMap(spell)])].sort((a, b) => b.length - a.length);
  readAt = steadyMs();
}

function mask(text: string): string {
  const present = spellings.filter((secret) => text.includes(secret.slice(0, RECOGNISABLE_CHARACTERS)));
  const rest = present.reduce((rest, secret) => rest.replaceAll(secret, MASK), text);
  const parts = present.length === 0 ? [rest] : rest.split(CUT).map((part) => present.reduce(maskEnd, part));
  return parts.join("").replace(SHAPES, MASK);
}

/** The text may have been cut within the secret. */
function maskEnd(text: string, secret: string): string {
  const start = text.indexOf(secret.slice(0, RECOGNISABLE_CHARACTERS), text.length - secret.length);
  return start >= 0 && secret.startsWith(text.slice(start)) ? text.slice(0, start) + MASK : text;
}
