// What happened in an app session, in order: steps with their values, messages, signals, timers, children and recoveries.

import { html, svg } from "../elements.js";
import { count, lasting, table } from "../words.js";
import { foldNames } from "./families.js";
import { tokens } from "./models.js";
import { appSessionUrl, badge, button, note } from "./parts.js";
import { rewindButtons } from "./rollbacks.js";

/**
 * @typedef {import("./api.js").Entry} Entry
 * @typedef {import("./api.js").Attempt} Attempt
 * @typedef {import("./api.js").Session} Session
 */

/** The newest entries that are shown until the user asks for all. */
const SHOWN = 200;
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
  draw({ entries, omitted }, session, act, perform) {
    const shown = this.#showsAll ? entries : entries.slice(-SHOWN);
    const hidden = entries.length - shown.length;
    const from = shown.find((entry) => !entry.borrowed)?.time_ms ?? 0;
    const when = (/** @type {Entry} */ entry) => (entry.borrowed ? "earlier" : `+${lasting(Math.max(0, entry.time_ms - session.started_ms))}`);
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
      [html("small", { class: "kind", "data-kind": entry.kind }, entry.kind), title(entry)],
      [entry.outcome && badge(entry.outcome), entry.undone_ms !== undefined && badge("rolled_back"), entry.kept_ms !== undefined && badge("kept"), entry.borrowed && badge("borrowed")],
      duration(entry, from, span),
      [entry.borrowed && origin(session), details(entry, (field, error) => earlier(entry, field, error))],
      rewindButtons(session, entry, perform),
    ]);
    return [
      html("div", {}, omitted > 0 && note(`${count(omitted, "earlier entry is", "earlier entries are")} not kept.`)),
      html("div", {}, hidden > 0 && button(`Show ${hidden} earlier`, () => act(() => (this.#showsAll = true)))),
      table(["Time", "Role", "Event", "Outcome", "Duration", "Values", "Actions"], rows, "No steps or messages are recorded."),
    ];
  }
}

/** @param {Entry} entry */
function title({ name, to, session, attempts }) {
  const last = attempts?.at(-1)?.number ?? 1;
  return [
    html("b", {}, session ? html("a", { href: appSessionUrl(session), title: session }, name) : name),
    to && ` to ${foldNames(to).join(", ")}`,
    last > 1 && `, attempt ${last}`,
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
 * @param {Entry} entry
 * @param {(field: string, error: string) => string | undefined} earlier Refers to the place where the table already shows an error.
 */
function details(entry, earlier) {
  const pair = (/** @type {string} */ name, /** @type {string | null | undefined} */ text, style = "") =>
    text ? [html("dt", {}, name), html("dd", { class: style || undefined }, text)] : undefined;
  const failure = (/** @type {string} */ name, /** @type {string | null | undefined} */ error, outcome = "") => {
    const reference = error ? earlier(name, error) : undefined;
    return pair(name, [outcome, reference ?? error].filter(Boolean).join(": "), reference ? "repeat" : "failure");
  };
  return html(
    "dl",
    {},
    pair("arguments", entry.arguments),
    pair("payload", entry.payload),
    entry.outcome === "waiting" && entry.due_ms ? pair("due", `in ${lasting(Math.max(0, entry.due_ms - Date.now()))}`) : undefined,
    entry.attempts?.slice(0, -1).map((attempt) => failure(`attempt ${attempt.number}`, attempt.error, attemptText(attempt))),
    pair("result", entry.result),
    entry.model_call && [pair("reply", entry.model_call.text), pair("usage", tokens(entry.model_call))],
    failure(entry.kind === "recovery" ? "cause" : "error", entry.error),
  );
}
