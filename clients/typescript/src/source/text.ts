/** Splits JavaScript source into tokens and digests, so that comparisons ignore comments, layout and the names that a minifier assigns. */

import { createHash } from "node:crypto";

import { originals } from "../real-time.js";

const TOKEN = /\/\/.*|\/\*[^]*?\*\/|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|`(?:\\[^]|[^`\\])*`|[\p{ID_Continue}$]+|=>|\.\.\.|\S/gu;
const NAME = /^[\p{ID_Start}_$]/u;
const REMEMBERED_FUNCTIONS = 4096;

const shapes = new Map<string, number>();
const operands = new Map<string, readonly (number | string)[]>();
const parameters = new WeakMap<object, readonly string[]>();

/** An integer below 2^48. */
export function shortDigest(text: string | Buffer): number {
  return createHash("sha256").update(text).digest().readUIntBE(0, 6);
}

/** Whether the next build may give this name to something else. */
export function mayBeMinified(name: string): boolean {
  return name.length <= 2;
}

/** Without comments. A regular expression is split like code. */
export function tokensOf(text: string): string[] {
  return (text.match(TOKEN) ?? []).filter((token) => !/^\/[/*]/.test(token));
}

/** The literals, properties and long names. */
export function wordsOf(tokens: readonly string[]): string[] {
  return tokens.flatMap((token, at) => {
    if (token.startsWith("`")) return token.slice(1, -1).replace(/\$\{([^}]*)\}/g, (_, code: string) => wordsOf(tokensOf(code)).join());
    if (/^["']/.test(token)) return token.slice(1, -1);
    return /^\d/.test(token) || (NAME.test(token) && (tokens[at - 1] === "." || !mayBeMinified(token))) ? token : [];
  });
}

export function textOf(fn: object): string {
  return Function.prototype.toString.call(originals.get(fn) ?? fn);
}

/** Tells functions apart by their words. */
export function shapeOf(fn: object): number {
  const text = textOf(fn);
  const shape = shapes.get(text) ?? shortDigest(wordsOf(tokensOf(text)).join(" "));
  if (shapes.size < REMEMBERED_FUNCTIONS) shapes.set(text, shape);
  return shape;
}

/** The numbers and variables in the expression of an arrow function. A minifier writes `!0` and `void 0` for other values. */
export function operandsOf(fn: object): readonly (number | string)[] {
  const text = textOf(fn);
  let found = operands.get(text);
  if (found === undefined) {
    const arrow = /^(?:async\s*)?(?:\([^()]*\)|[\w$]+)\s*=>\s*(?![\s{])/.exec(text)?.[0];
    const code = arrow === undefined ? "" : tokensOf(text.slice(arrow.length)).filter((token) => !/^["'`]/.test(token)).join(" ");
    const matches = code.replace(/(\d) \. (?=\d)|(?<![\w$)\]] )\. (?=\d)/g, "$1.").replace(/(?:!|void|\( 0 ,|\.) [\w$]+/g, "");
    found = matches.split(" ").flatMap((token): (number | string)[] => {
      const number = /^\.?\d/.test(token) ? Number(token.replaceAll("_", "")) : NaN;
      return Number.isNaN(number) ? (NAME.test(token) ? [token] : []) : [number];
    });
    if (operands.size < REMEMBERED_FUNCTIONS) operands.set(text, found);
  }
  return found;
}

/** The name of a destructured or rest parameter is empty. */
export function parametersOf(fn: object): readonly string[] {
  const names = parameters.get(fn) ?? parseParameters(tokensOf(textOf(fn)));
  parameters.set(fn, names);
  return names;
}

function parseParameters(tokens: readonly string[]): string[] {
  const start = tokens.findIndex((token) => token === "(" || token === "=>");
  if (tokens[start] === "=>") return tokens.slice(start - 1, start);
  const names: string[] = [];
  let depth = 0;
  for (const [at, token] of [...tokens.entries()].slice(start)) {
    if (/^[([{]$/.test(token)) depth += 1;
    if (/^[)\]}]$/.test(token) && --depth === 0) break;
    const next = tokens[at + 1] ?? "";
    if (at === start || (token === "," && depth === 1)) names.push(NAME.test(next) ? next : "");
  }
  return names;
}
