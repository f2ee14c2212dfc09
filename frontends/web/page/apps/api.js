// The HTTP API as the views use it. `/api/v1/openapi.json` describes the objects.

import { Problem, call } from "../calls.js";

/**
 * @typedef {{id: string, app: string, revision: number, status: string, reason: string, started_ms: number,
 *   finished_ms: number | null, labels: Record<string, string>, agent: string | null, orphaned_step_count: number,
 *   stranded: boolean, version: string | null, outdated: boolean,
 *   parent: string | null, has_children: boolean, paused_descendant: string | null,
 *   retrying: ?{role: string, step: string, attempts: number, error: string, since_ms: number},
 *   workflow: string | null, key: string | null, priority: number, waiting_for: string[], wakes_ms: number | null, held_by: string[]}} Summary
 * @typedef {{name: string, external: boolean, outputs: number}} Role
 * @typedef {{role: string, number: number, sender: string, label: string, answers: string[], payload: unknown,
 *   payload_content_type?: string, type: string | null, schema: Schema | null, prompt: string | null, expires_ms: number | null,
 *   answer_types: Record<string, string>}} Question
 * @typedef {{type?: string, enum?: unknown[], anyOf?: Schema[], properties?: Record<string, Schema>, required?: string[],
 *   format?: string, description?: string, default?: unknown, minimum?: number, maximum?: number}} Schema
 * @typedef {{types?: Record<string, Schema>,
 *   workflows?: Record<string, {description: string, input: Schema | null, has_default?: boolean}>}} Schemas
 * @typedef {{name: string, arguments: string}} ToolCall
 * @typedef {{model: string | null, messages: {role: string, text: string, tool_calls: ToolCall[]}[], omitted: number, tools: string[],
 *   text: string | null, tool_calls: ToolCall[], input_tokens: number | null, output_tokens: number | null}} ModelCall
 * @typedef {{calls: number, interrupted: number, input_tokens: number, output_tokens: number}} ModelUsage
 * @typedef {{name: string, sessions: Record<string, number>, max_concurrent: number | null,
 *   max_concurrent_per_key: number | null}} Workflow
 * @typedef {{name: string, concurrent: number | null, rate: number | null, period_ms: number | null, held: number,
 *   waiting: number, overrides: LimitOverride[], override_count: number}} Limit
 * @typedef {{key: string | null, concurrent: number | null, rate: number | null, period_ms: number | null}} LimitOverride
 * @typedef {{time_ms: number, cause: string, restarted: string[], unaffected: string[]}} Recovery
 * @typedef {{time_ms: number, origin: string, unaffected: string[],
 *   cuts: {role: string, from_position: number, to_position: number, reason: string}[],
 *   steps: {role: string, key: string, name: string, fate: string, arguments: string}[]}} Rollback
 * @typedef {Summary & {input: unknown, input_content_type?: string, result: unknown, result_content_type?: string,
 *   omitted_input_bytes: number | null, omitted_result_bytes: number | null,
 *   roles: Role[], questions: Question[], recoveries: Recovery[], rollbacks: Rollback[], patches_off: string[],
 *   published: {role: string, payload: unknown, payload_content_type?: string}[],
 *   orphaned_steps: Orphan[], resolved_steps: {step: Orphan, time_ms: number, who: string, reason: string}[]}} Session
 * @typedef {{role: string, key: string, name: string, arguments: string, fate: string, count?: number}} Orphan
 * @typedef {{number: number, time_ms: number, duration_ms: number | null, outcome: string, error: string | null}} Attempt
 * @typedef {{kind: string, time_ms: number, role?: string, name?: string, outcome?: string, duration_ms?: number | null,
 *   arguments?: string | null, payload?: string | null, result?: string | null, error?: string | null, attempts?: Attempt[],
 *   to?: string[], restarted?: string[], session?: string, key?: string, compensation?: boolean, due_ms?: number,
 *   undone_ms?: number, kept_ms?: number, borrowed?: boolean, model_call?: ModelCall, refuses_rewind?: boolean,
 *   refuses_fork?: boolean, refuses_result?: boolean, awaits_signal?: boolean, still_in_effect?: boolean, supplied?: boolean,
 *   replaced?: boolean, progress?: string, who?: string, reason?: string | null}} Entry
 * @typedef {{time_ms: number, verb: string, who: string, reason: string | null}} Operation
 * @typedef {{role: string, edges: {from: number, to: number, text: string, parallel: string[]}[],
 *   places: {state: number, roles: string[], next: string[]}[]}} Graph
 * @typedef {{entries: Entry[], omitted: number, graphs: Graph[], model_usage?: ModelUsage, operations?: Operation[]}} Timeline
 * @typedef {{number: number, deployed_ms: number, sessions: number, protocol: string, roles: string[],
 *   version: string | null, absent_roles: string[]}} Revision
 * @typedef {{app: string, name: string, owner: "code" | "client", cron: string, timezone: string, labels: Record<string, string>,
 *   next_ms: ?number, paused: boolean, skipped_late: number, skipped_overlap: number, blocked_by: ?{id: string, status: string},
 *   blocked_reason: ?string}} Schedule
 * @typedef {{name: string, active: number, queued: number, max_concurrent: number, queued_since_ms: number,
 *   sessions: Record<string, number>, deleted: boolean, revisions: Revision[], schedules: Schedule[], client_schedules: number, workflows: Workflow[],
 *   limits: Limit[], workers: Worker[], releases: Release[], versions: Version[]}} App
 * @typedef {{name: string, label: string, roles: string[], state: string, share: number}} Version
 * @typedef {{name: string, version: string, roles: string[], revisions: number[], leaving: boolean}} Worker
 * @typedef {{roles: string[], released: boolean, versions: string[]}} Release
 * @typedef {{number: number, payload: unknown, payload_content_type?: string}} Output
 * @typedef {{number: number, time_ms: number, role: string, level: string, text: string}} LogLine
 * @typedef {Record<string, string | number | string[]>} Query
 * @typedef {(action: () => unknown) => Promise<void>} Act Runs an action, then refreshes the view.
 */

/**
 * Leaves out empty values, and repeats the name for each element of an array.
 * @param {Query} query
 */
export function parameters(query) {
  const pairs = Object.entries(query).flatMap(([name, values]) => [values].flat().map((value) => [name, String(value)]));
  return new URLSearchParams(pairs.filter(([, value]) => value !== ""));
}

/** Characters of one event. An output may have hundreds of megabytes. */
const EVENT_CHARS = 2 << 20;

const rawJSON = /** @type {{rawJSON?: (text: string) => unknown}} */ (/** @type {unknown} */ (JSON)).rawJSON;

/**
 * Keeps the digits of numbers that a double would change, such as 64-bit ids in payloads.
 * @param {string} _key
 * @param {unknown} value
 * @param {{source?: string}} [context]
 */
function exactNumbers(_key, value, context) {
  const source = typeof value === "number" ? context?.source : undefined;
  return rawJSON && source !== undefined && source !== String(value) ? rawJSON(source) : value;
}

/**
 * @template T
 * @param {string[]} path Below `/api`.
 * @param {Query} query
 * @returns {Promise<T>}
 */
export async function get(path, query = {}) {
  const response = await call(path, {}, parameters(query));
  return JSON.parse(await response.text().catch(disconnected), exactNumbers);
}

/**
 * The session with exactly this id.
 * @param {string} id
 * @returns {Promise<{app: Summary | null}>}
 */
export const find = (id) => get(["find"], { id });

/** @returns {Promise<App[]>} */
export const listApps = async () => /** @type {{apps: App[]}} */ (await get(["v1", "apps"])).apps;

/**
 * Empty if the token may not read the app, or the app is deleted.
 * @param {string} app
 * @returns {Promise<Schemas>}
 */
export async function readSchemas(app) {
  try {
    return await get(["v1", "apps", app, "schemas"]);
  } catch (error) {
    if (error instanceof Problem && [403, 404].includes(error.status)) return {};
    throw error;
  }
}

/**
 * Reads the stored outputs or log lines of a session, and closes the stream after `limit` of them, or at one that is too large.
 * @template T
 * @param {string} id
 * @param {"outputs" | "logs"} feed
 * @param {Query} query
 * @param {number} limit
 * @returns {Promise<T[]>}
 */
export async function readFeed(id, feed, query, limit) {
  const response = await call(["v1", "sessions", id, feed], {}, parameters({ ...query, follow: "false" }));
  const [reader, decoder] = [(response.body ?? disconnected()).getReader(), new TextDecoder()];
  const items = [];
  let pending = "";
  try {
    for (;;) {
      const { value = disconnected() } = await reader.read().catch(disconnected);
      const events = (pending + decoder.decode(value, { stream: true })).split("\n\n");
      pending = events.pop() ?? "";
      for (const event of events) {
        const field = (/** @type {string} */ name) => event.split("\n").find((line) => line.startsWith(name))?.slice(name.length);
        const [name, data] = [field("event: "), field("data: ")];
        if (data === undefined) continue;
        if (name === "error") throw new Problem(500, JSON.parse(data).error);
        if (name === "end" || items.push(JSON.parse(data, exactNumbers)) >= limit) return items;
      }
      if (pending.length > EVENT_CHARS) return items;
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** @returns {never} */
function disconnected() {
  throw new Problem(0, "the connection was lost");
}
