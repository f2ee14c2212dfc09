/** Reads the containers of libraries and the databases in memory, so that the watch notices a step's change to data that only this process has. */

import { EventEmitter } from "node:events";

type Entry = [key: unknown, item: unknown];

interface Database {
  memory?: unknown;
  location?: () => unknown;
  prepare(sql: string): { get(): unknown };
}

/** The contents of a library's object, or nothing if it may stand for something outside the process. */
export function contentsOf(value: object, limit: number): Entry[] | undefined {
  try {
    if (isInMemory(value)) return [["changes", JSON.stringify(value.prepare("SELECT total_changes() AS changes").get(), (_, it: unknown) => (typeof it === "bigint" ? String(it) : it))]];
    return isContainer(value) ? entriesOf(value, limit) : undefined;
  } catch {
    // A database may be closed, and a property may need a connection.
    return undefined;
  }
}

/** A database of better-sqlite3 or `node:sqlite` without a file. */
function isInMemory(value: Partial<Database>): value is Database {
  return typeof value.prepare === "function" && (value.memory === true || (typeof value.location === "function" && value.location() === null));
}

/** A stream, a cursor or a page of results may be iterable too, but reading it has effects. It has no size, or is asynchronous. */
function isContainer(value: object): value is Iterable<unknown> {
  if (!(Symbol.iterator in value) || Symbol.asyncIterator in value || value instanceof EventEmitter) return false;
  const { size, length } = value as { size?: unknown; length?: unknown };
  return Number.isInteger(size ?? length) || value instanceof globalThis.Headers || value instanceof globalThis.FormData;
}

function entriesOf(container: Iterable<unknown>, limit: number): Entry[] {
  const items: unknown[] = [];
  for (const item of container) if (items.push(item) >= limit) break;
  const isEntry = (item: unknown): item is [string | number, unknown] => Array.isArray(item) && item.length === 2 && ["string", "number"].includes(typeof item[0]);
  // Reading a cache changes the order of its entries.
  return "get" in container && items.every(isEntry) ? items.sort(([one], [other]) => String(one).localeCompare(String(other))) : [...items.entries()];
}
