/**
 * Notices a step whose function changes a variable of the role. A replay skips the function, and with it the change.
 *
 * Only the inspector can list the variables of a closure. It is slow, so only the first runs of each function are checked.
 */

import { createHash } from "node:crypto";
import { Session } from "node:inspector";

import * as exact from "../../codecs/exact.js";

const CHECKED_RUNS = 8;
const REMEMBERED_FUNCTIONS = 4096;
const BRIDGE = "rekindle.captures";

/** By the source of a function. One that has changed a variable is checked in every run. */
const runs = new Map<string, number>();
/** Passes values to and from the inspector. */
const bridge: { subject?: unknown; scopes?: { description: string; object: Record<string, unknown> }[] } = {};
let session: Session | undefined;

/** Returns a function that names a variable that has changed since, or undefined if this run is not checked. */
export function watchCaptures(fn: object): (() => string | undefined) | undefined {
  const source = Function.prototype.toString.call(fn);
  const count = runs.get(source) ?? 0;
  if (count >= CHECKED_RUNS || (count === 0 && runs.size >= REMEMBERED_FUNCTIONS)) return undefined;
  runs.set(source, count + 1);
  const names = new Set(source.match(/(?<![\w$]|[^.]\.)[A-Za-z_$][\w$]*/g));
  const before = digests(fn, names);
  if (before.size === 0) return undefined;
  return () => {
    const after = digests(fn, names);
    const changed = [...before].find(([name, digest]) => after.get(name) !== digest)?.[0];
    if (changed !== undefined) runs.set(source, -Infinity);
    return changed;
  };
}

/** Of the variables that hold plain data. A client or a connection may change freely, as may the variables of a module. */
function digests(fn: object, names: ReadonlySet<string>): Map<string, string> {
  const scopes = scopesOf(fn).filter(({ description }) => !/^(Global|Script)/.test(description));
  // The outermost one that is left is the module. The innermost declaration of a name counts.
  const variables = new Map(scopes.slice(0, -1).reverse().flatMap(({ object }) => Object.entries(object)));
  const found = new Map<string, string>();
  for (const [name, value] of variables) {
    // A variable without a value is usually about to hold a client, or the step's own promise.
    if (!names.has(name) || value === undefined || value === null) continue;
    try {
      found.set(name, createHash("sha1").update(exact.encode(value).body).digest("hex"));
    } catch {
      continue;
    }
  }
  return found;
}

/** Innermost first. A session with its own thread answers synchronously. */
function scopesOf(fn: object): NonNullable<typeof bridge.scopes> {
  // The process may have several copies of this package.
  Object.defineProperty(globalThis, Symbol.for(BRIDGE), { value: bridge, configurable: true });
  if (session === undefined) {
    session = new Session();
    session.connect();
  }
  const [inspector, shared] = [session, `globalThis[Symbol.for("${BRIDGE}")]`];
  bridge.subject = fn;
  inspector.post("Runtime.evaluate", { expression: `${shared}.subject`, objectGroup: BRIDGE }, (error, subject) => {
    if (error) return;
    inspector.post("Runtime.getProperties", { objectId: subject.result.objectId, ownProperties: true }, (_, found) => {
      const { internalProperties } = (found ?? {}) as import("node:inspector").Runtime.GetPropertiesReturnType;
      const objectId = internalProperties?.find(({ name }) => name === "[[Scopes]]")?.value?.objectId;
      const functionDeclaration = `function () { ${shared}.scopes = Array.from(this); }`;
      if (objectId !== undefined) inspector.post("Runtime.callFunctionOn", { objectId, functionDeclaration });
    });
  });
  inspector.post("Runtime.releaseObjectGroup", { objectGroup: BRIDGE });
  const { scopes = [] } = bridge;
  bridge.subject = bridge.scopes = undefined;
  return scopes;
}
