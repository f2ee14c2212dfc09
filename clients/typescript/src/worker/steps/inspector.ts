/**
 * Reads what only Node's inspector can see: the variables of closures, private fields and the state of generators. An inspector session
 * with its own thread answers synchronously.
 */

import { type Runtime, Session } from "node:inspector";
import { dirname, sep } from "node:path";
import { fileURLToPath } from "node:url";

const BRIDGE = "rekindle.captures";
const SHARED = `globalThis[Symbol.for("${BRIDGE}")]`;
const SDK_DIRECTORY = dirname(dirname(__dirname)) + sep;

export interface Scope {
  readonly description: string;
  readonly object: Record<string, unknown>;
}

interface Properties {
  internalProperties?: Runtime.InternalPropertyDescriptor[];
  privateProperties?: Runtime.InternalPropertyDescriptor[];
}

/** Passes values to and from the inspector. */
const bridge: { value?: unknown } = {};
/** By the id of a script. */
const urls = new Map<string, string>();
const session = new Session();
let isConnected = false;

/** The scopes around a function, innermost first, without the global ones. */
export function scopesOf(fn: object): Scope[] {
  const scopes = examine(fn, (found) => valueOf(internal(found, "[[Scopes]]"))) as ArrayLike<Scope> | undefined;
  return Array.from(scopes ?? []).filter(({ description }) => !/^(Global|Script)/.test(description));
}

/** The names and values of the fields that begin with `#`. */
export function privateFieldsOf(object: object): [string, unknown][] {
  return examine(object, (found) => (found.privateProperties ?? []).map(({ name, value }) => [name, valueOf(value)]));
}

/** A generator whose parameters have defaults or patterns never counts as new. */
export function generatorState(generator: object): "new" | "begun" | "closed" {
  const read = (found: Properties, name: string): string => JSON.stringify(internal(found, name)?.value);
  const { state, place, fn } = examine(generator, (found) => ({
    state: internal(found, "[[GeneratorState]]")?.value as unknown,
    place: read(found, "[[GeneratorLocation]]"),
    fn: valueOf(internal(found, "[[GeneratorFunction]]")) as object,
  }));
  if (state !== "suspended") return state === "closed" ? "closed" : "begun";
  return place === examine(fn, (found) => read(found, "[[FunctionLocation]]")) ? "new" : "begun";
}

/** Whether the app defines it, and not Node, a package or this SDK. */
export function isOfApp(fn: object): boolean {
  const location = examine(fn, (found) => internal(found, "[[FunctionLocation]]")?.value as { scriptId: string } | undefined);
  if (location === undefined) return false;
  if (!urls.has(location.scriptId)) {
    // The debugger announces all scripts when it starts.
    session.post("Debugger.enable");
    session.post("Debugger.disable");
  }
  const url = urls.get(location.scriptId) ?? "";
  const path = url.startsWith("file:") ? fileURLToPath(url) : url;
  return path !== "" && !path.startsWith("node:") && !path.includes(`${sep}node_modules${sep}`) && !path.startsWith(SDK_DIRECTORY);
}

function examine<T>(subject: object, read: (found: Properties) => T): T {
  // The process may have several copies of this package.
  Object.defineProperty(globalThis, Symbol.for(BRIDGE), { value: bridge, configurable: true });
  if (!isConnected) {
    session.connect();
    session.on("Debugger.scriptParsed", ({ params }) => urls.set(params.scriptId, params.url));
    isConnected = true;
  }
  let found: Properties = {};
  bridge.value = subject;
  session.post("Runtime.evaluate", { expression: `${SHARED}.value`, objectGroup: BRIDGE }, (error, reply) => {
    if (error) return;
    const { objectId } = reply.result;
    session.post("Runtime.getProperties", { objectId, ownProperties: true }, (_, properties) => (found = properties ?? {}));
  });
  const result = read(found);
  session.post("Runtime.releaseObjectGroup", { objectGroup: BRIDGE });
  bridge.value = undefined;
  return result;
}

function internal({ internalProperties = [] }: Properties, name: string): Runtime.RemoteObject | undefined {
  return internalProperties.find((property) => property.name === name)?.value;
}

function valueOf(remote: Runtime.RemoteObject | undefined): unknown {
  if (remote?.objectId === undefined) return remote?.unserializableValue ?? remote?.value;
  session.post("Runtime.callFunctionOn", { objectId: remote.objectId, functionDeclaration: `function () { ${SHARED}.value = this; }` });
  return bridge.value;
}
