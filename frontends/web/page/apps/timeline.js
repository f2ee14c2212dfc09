// What happened in an app session, in order: steps with their values, messages, signals, timers, children and recoveries.

import { html, svg } from "../elements.js";
import { count, lasting, table } from "../words.js";
import { foldNames } from "./families.js";
import { tokens } from "./models.js";
import { DAY_MS, appSessionUrl, badge, breakable, button, date, future, note } from "./parts.js";
import { rewindButtons } from "./rollbacks.js";

/**
 * @typedef {import("./api.js").Entry} Entry
 * @typedef {import("./api.js").Attempt} Attempt
 * @typedef {import("./api.js").Session} Session
 */

/** The newest entries that are shown until the user asks for all. */
const SHOWN = 200;
/** The newest rounds of a loop that are shown until then. */
const SHOWN_ROUNDS = 3;
/** The label that names the original of a fork. */
const ORIGINAL_LABEL = "forked_from";

export class TimelineTable {
  #showsAll = false;

  /**
   * @param {import("./api.js").Timeline} timeline
   * @param {Session} session
   * @param {import("./api.js").Act} act
   * @param {import("./notice.js").Perform} perform
   */
  draw({ entries, omitted, operations = [] }, session, act, perform) {
    if (entries.length + operations.length === 0) return undefined;
    const hidden = this.#showsAll ? [] : entries.slice(0, Math.max(endOfEarlierRounds(entries), entries.length - SHOWN));
    const shown = foldRestarts(withOperations(entries.slice(hidden.length), operations));
    const from = shown.find((entry) => !entry.borrowed)?.time_ms ?? 0;
    const hasDates = (session.finished_ms ?? Date.now()) - session.started_ms >= DAY_MS;
    const when = (/** @type {Entry} */ { borrowed, time_ms }) =>
      borrowed ? "earlier" : hasDates ? date(time_ms) : `+${lasting(Math.max(0, time_ms - session.started_ms))}`;
    /** @type {Map<string, {entry: Entry, field: string}>} */
    const firstWith = new Map();
    const earlier = (/** @type {Entry} */ entry, /** @type {string} */ field, /** @type {string} */ error) => {
      const first = firstWith.get(error);
      if (!first) firstWith.set(error, { entry, field });
      return first && `same as ${first.field}${first.entry === entry ? "" : ` of ${first.entry.name ?? "recovery"} (${when(first.entry)})`}`;
    };
    const span = Math.max(1, ...shown.map((entry) => entry.time_ms + (entry.duration_ms ?? 0) - from));
    const rows = shown.map((entry) => [
      html("time", { title: new Date(entry.time_ms).toISOString() }, when(entry)),
      entry.role ?? foldNames(entry.restarted ?? []).join(", "),
      [html("small", { class: "kind", "data-kind": entry.kind }, entry.awaits_signal ? "wait" : entry.kind), title(entry)],
      [entry.outcome && badge(entry.outcome), entry.supplied && badge("supplied"), entry.undone_ms !== undefined && badge(afterRollback(entry)), entry.kept_ms !== undefined && badge("kept"), entry.borrowed && badge("borrowed")],
      duration(entry, from, span),
      [entry.borrowed && origin(session), details(entry, (field, error) => earlier(entry, field, error))],
      rewindButtons(session, entry, perform),
    ]);
    return [
      html("div", {}, omitted > 0 && note(`${count(omitted, "earlier entry is", "earlier entries are")} not kept.`)),
      html("div", {}, hidden.length > 0 && button(`Show ${describe(hidden)}`, () => act(() => (this.#showsAll = true)))),
      table([hasDates ? "Time (UTC)" : "Time", "Role", "Event", "Outcome", "Duration", "Values", "Actions"], rows, ""),
    ];
  }
}

/**
 * The number of entries before the newest rounds of a loop. A round ends with the loop's timer.
 * @param {Entry[]} entries
 */
function endOfEarlierRounds(entries) {
  const ends = roundEnds(entries);
  return ends.length > SHOWN_ROUNDS + 1 ? ends[ends.length - SHOWN_ROUNDS - 1] + 1 : 0;
}

/**
 * The indexes of the timer that repeats most often.
 * @param {Entry[]} entries
 */
function roundEnds(entries) {
  /** @type {Map<string, number[]>} */
  const timers = new Map();
  entries.forEach(({ kind, role, name }, at) => kind === "timer" && timers.set(`${role} ${name}`, [...(timers.get(`${role} ${name}`) ?? []), at]));
  return [...timers.values()].reduce((most, indexes) => (indexes.length > most.length ? indexes : most), []);
}

/** @param {Entry[]} hidden */
function describe(hidden) {
  const rounds = roundEnds(hidden).length;
  const troubles = hidden.filter(({ kind, name, outcome = "" }) => (kind === "recovery" && !name) || ["failed", "unknown"].includes(outcome)).length;
  const size = rounds > 1 ? `${rounds} earlier rounds` : count(hidden.length, "earlier entry", "earlier entries");
  return troubles > 0 ? `${size}, with ${count(troubles, "failure")}` : size;
}

/**
 * Puts each operation before what has followed from it.
 * @param {Entry[]} entries
 * @param {import("./api.js").Operation[]} operations
 */
function withOperations(entries, operations) {
  const merged = [...entries];
  for (const { time_ms, verb, who, reason } of operations) {
    const at = merged.findIndex((it) => it.kind !== "operator" && !it.borrowed && it.time_ms >= time_ms);
    merged.splice(at < 0 ? merged.length : at, 0, { kind: "operator", time_ms, name: verb, who, reason });
  }
  return merged;
}

/**
 * Equal recoveries in a row become the first of them, with their number.
 * @param {Entry[]} entries
 */
function foldRestarts(entries) {
  const isRestart = (/** @type {Entry} */ { kind, name }) => kind === "recovery" && !name;
  /** @type {(Entry & {times: number})[]} */
  const folded = [];
  for (const entry of entries) {
    const last = folded.at(-1);
    const isRepeat = last && isRestart(last) && isRestart(entry) && last.error === entry.error && `${last.restarted}` === `${entry.restarted}`;
    if (isRepeat) last.times += 1;
    else folded.push({ ...entry, times: 1 });
  }
  return folded;
}

/**
 * What has become of an entry that a rollback has passed.
 * @param {Entry} entry
 */
function afterRollback({ replaced, still_in_effect, outcome }) {
  if (replaced) return "replaced";
  if (!still_in_effect) return "rolled_back";
  return outcome === "succeeded" ? "still_in_effect" : "possibly_still_in_effect";
}

/** @param {Entry & {times: number}} entry */
function title({ name, to, session, attempts, times }) {
  const last = attempts?.at(-1)?.number ?? 1;
  const text = breakable(name ?? "");
  return [
    html("b", {}, session ? html("a", { href: appSessionUrl(session), title: session }, text) : text),
    to && ` to ${foldNames(to).join(", ")}`,
    last > 1 && `, attempt ${last}`,
    times > 1 && `${times} times`,
  ];
}

/**
 * The duration as text, and as a bar within the time that the table covers.
 * @param {Entry} entry
 * @param {number} from
 * @param {number} span
 */
function duration({ time_ms, duration_ms, outcome }, from, span) {
  if (typeof duration_ms !== "number") return undefined;
  const width = Math.max(1.5, (100 * duration_ms) / span);
  const x = Math.max(0, Math.min(100 - width, (100 * (time_ms - from)) / span));
  const bar = svg("rect", { x, width, height: 1 });
  return [lasting(duration_ms), svg("svg", { class: `span ${outcome}`, viewBox: "0 0 100 1", preserveAspectRatio: "none", "aria-hidden": "true" }, bar)];
}

/** @param {Session} fork */
function origin({ labels }) {
  const id = labels[ORIGINAL_LABEL];
  return id && html("small", {}, "from ", html("a", { href: appSessionUrl(id) }, id));
}

/** @param {Attempt} attempt */
const attemptText = ({ outcome, duration_ms }) => `${outcome}${duration_ms === null ? "" : ` after ${lasting(duration_ms)}`}`;

/**
 * The attempts before the last. Those in a row that failed alike are shown as the last of them.
 * @param {Entry} entry
 * @returns {[string, Attempt][]}
 */
function earlierAttempts({ attempts = [] }) {
  const earlier = attempts.slice(0, -1);
  let first = 0;
  return earlier.flatMap((attempt, at) => {
    if (earlier[at + 1]?.error === attempt.error && earlier[at + 1].outcome === attempt.outcome) return [];
    const name = first < at ? `attempts ${earlier[first].number} to ${attempt.number}` : `attempt ${attempt.number}`;
    first = at + 1;
    return [[name, attempt]];
  });
}

/**
 * @param {Entry} entry
 * @param {(field: string, error: string) => string | undefined} earlier Refers to the place where the table already shows an error.
 */
function details(entry, earlier) {
  const pair = (/** @type {string} */ name, /** @type {string | null | undefined} */ text, style = "") =>
    text ? [html("dt", {}, name), html("dd", { class: style || undefined }, breakable(text))] : undefined;
  const failure = (/** @type {string} */ name, /** @type {string | null | undefined} */ error, outcome = "") => {
    const reference = error ? earlier(name, error) : undefined;
    return pair(name, [outcome, reference ?? error].filter(Boolean).join(": "), reference ? "repeat" : "failure");
  };
  return html(
    "dl",
    {},
    pair("by", entry.who?.replaceAll("`", "")),
    pair("reason", entry.reason),
    pair("arguments", entry.arguments),
    pair("payload", entry.payload),
    entry.outcome === "waiting" && entry.due_ms ? pair("due", future(entry.due_ms)) : undefined,
    earlierAttempts(entry).map(([name, attempt]) => failure(name, attempt.error, attemptText(attempt))),
    pair("progress", entry.progress),
    pair("result", entry.result),
    entry.model_call && [pair("reply", entry.model_call.text), pair("usage", tokens(entry.model_call))],
    // A recovery with a name is one that a client has asked for.
    entry.kind === "recovery" ? (entry.name ? entry.name === "repair" && pair("cause", entry.error?.replaceAll("`", "")) : failure("cause", entry.error)) : failure("error", entry.error),
  );
}
