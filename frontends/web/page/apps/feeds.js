// The outputs and the log of an app session.

import { html } from "../elements.js";
import { table } from "../words.js";
import { readFeed } from "./api.js";
import { button, clock, field, note, options, payload, valueOf } from "./parts.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./api.js").Act} Act
 */

const OUTPUTS_PER_PAGE = 10;
const LOG_LINES = 1000;

export class Outputs {
  #role = "";
  /**
   * The number before the page; the page follows the newest outputs if it is undefined.
   * @type {number | undefined}
   */
  #after;
  /** @type {{range: string, items: import("./api.js").Output[]}} */
  #page = { range: "", items: [] };

  /** @param {Session} session */
  #position({ roles }) {
    const emitting = roles.filter(({ outputs }) => outputs > 0);
    const role = emitting.find(({ name }) => name === this.#role) ?? emitting.at(0);
    const newest = Math.max(0, (role?.outputs ?? 0) - OUTPUTS_PER_PAGE);
    const after = Math.min(this.#after ?? newest, newest);
    return role && { emitting, role, after, newest, last: Math.min(role.outputs, after + OUTPUTS_PER_PAGE) };
  }

  /** @param {Session} session */
  async load(session) {
    const position = this.#position(session);
    if (!position) return;
    const { role, after, last } = position;
    const range = `${role.name} ${after} ${last}`;
    if (range === this.#page.range) return;
    this.#page = { range, items: await readFeed(session.id, "outputs", { role: role.name, after }, last - after) };
  }

  /**
   * @param {Session} session
   * @param {Act} act
   */
  draw(session, act) {
    const position = this.#position(session);
    if (!position) return undefined;
    const { emitting, role, after, newest, last } = position;
    const go = (/** @type {number} */ to) => () => act(() => (this.#after = to < newest ? Math.max(0, to) : undefined));
    const choose = (/** @type {Event} */ event) => act(() => ([this.#role, this.#after] = [valueOf(event), undefined]));
    return [
      html(
        "p",
        { class: "choice" },
        session.roles.length > 1 && field("Role", html("select", { onchange: choose }, options(emitting.map(({ name }) => [name]), role.name))),
        newest > 0 && button("Earlier", after > 0 && go(after - OUTPUTS_PER_PAGE)),
        `${after + 1} to ${last} of ${role.outputs}`,
        newest > 0 && button("Later", after < newest && go(after + OUTPUTS_PER_PAGE)),
      ),
      table(["Number", "Value"], this.#page.items.map((it) => [it.number, payload(it.payload, it.payload_content_type)]), ""),
      this.#page.items.length < last - after && note("The next output is too large to show; “rekindle session output” prints it."),
    ];
  }
}

export class Log {
  /** @type {import("./api.js").LogLine[]} */
  #lines = [];
  #isComplete = false;
  #role = "";

  /** @param {Session} session */
  async load({ id, finished_ms }) {
    if (this.#isComplete) return;
    /** @type {import("./api.js").LogLine[]} */
    const more = await readFeed(id, "logs", { after: this.#lines.at(-1)?.number ?? 0 }, Infinity);
    this.#lines = this.#lines.concat(more).slice(-LOG_LINES);
    this.#isComplete = finished_ms !== null;
  }

  /** @param {string} [level] */
  last(level) {
    return this.#lines.filter((line) => level === undefined || line.level.toLowerCase() === level).at(-1);
  }

  /** @param {Act} act */
  draw(act) {
    if (this.#lines.length === 0) return undefined;
    const roles = [...new Set(this.#lines.map(({ role }) => role))].sort().map((role) => [role]);
    const choose = (/** @type {Event} */ event) => act(() => (this.#role = valueOf(event)));
    const lines = this.#lines.filter(({ role }) => this.#role === "" || role === this.#role);
    const omitted = this.#lines[0].number - 1;
    return [
      html(
        "p",
        { class: "choice" },
        roles.length > 1 && field("Role", html("select", { onchange: choose }, options([["", "all"], ...roles], this.#role))),
        omitted > 0 && `The first ${omitted} lines are not shown.`,
      ),
      html(
        "ol",
        { class: "log", tabindex: 0, "aria-label": "Log" },
        logItems(lines),
      ),
    ];
  }
}

/**
 * An error that the log already shows is collapsed.
 * @param {import("./api.js").LogLine[]} lines
 */
function logItems(lines) {
  /** @type {Map<string, number>} */
  const firstTimes = new Map();
  return lines.map(({ time_ms, role, level, text }) => {
    const first = firstTimes.get(text);
    if (first === undefined && level.toLowerCase() === "error") firstTimes.set(text, time_ms);
    const whole = html("span", {}, text);
    const shown = first === undefined ? whole : html("details", {}, html("summary", {}, "the same error as at ", clock(first)), whole);
    return html("li", { "data-level": level.toLowerCase() }, clock(time_ms), html("b", { title: level }, role), shown);
  });
}
