// Selects sessions in a list, and applies an action to each. The cluster checks the token for every session.

import { Problem, call, may } from "../calls.js";
import { html, sure } from "../elements.js";
import { count } from "../words.js";
import { Notice } from "./notice.js";
import { button } from "./parts.js";

/** @typedef {import("./api.js").Act} Act */

const MAX_SELECTED = 10_000;
const CONCURRENT_REQUESTS = 4;
const NAMED_FAILURES = 5;
const ACTIONS = {
  Resume: "Their failed steps run again, and their discrepancies are accepted.",
  Pause: "They keep their state until they are resumed.",
  Upgrade: "They move to the current version of their app.",
  Cancel: "Their roles clean up, and compensations run.",
  Terminate: "They stop at once, without cleanup or compensations.",
};

export class Selection {
  /** @type {Set<string>} */
  #ids = new Set();
  #notice = new Notice();

  clear() {
    this.#ids = new Set();
  }

  /**
   * @param {import("./api.js").Summary} session
   * @param {Act} act
   */
  checkbox({ id, finished_ms }, act) {
    if (!may("operate")) return undefined;
    const onchange = () => act(() => this.#ids.delete(id) || this.#ids.add(id));
    return html("input", { type: "checkbox", value: id, "aria-label": `Select ${id}`, disabled: finished_ms !== null, onchange });
  }

  /** A refresh reuses the checkboxes for other sessions, and no attribute overrides a click. */
  update() {
    for (const box of document.querySelectorAll("input")) {
      if (box.type === "checkbox") box.checked = this.#ids.has(box.value);
    }
  }

  /**
   * @param {(limit: number) => Promise<string[]>} matching Lists the unfinished sessions that match the filters.
   * @param {Act} act
   */
  draw(matching, act) {
    if (!may("operate")) return undefined;
    const [perform, size] = [this.#notice.performer(act), this.#ids.size];
    const selectAll = async () => {
      const ids = this.#ids;
      (await matching(MAX_SELECTED)).forEach((id) => ids.add(id));
      if (ids.size === 0) return "No unfinished session matches these filters.";
      return ids.size >= MAX_SELECTED ? `Only the newest ${MAX_SELECTED} sessions are selected.` : "";
    };
    const actions = Object.entries(ACTIONS).map(([name, effect]) => button(name, () => perform(() => this.#apply(name, effect))));
    return [
      html(
        "p",
        { id: "bulk", class: "buttons" },
        button("Select all matching", () => perform(selectAll)),
        size > 0 && [button("Clear", () => act(() => this.clear())), html("b", {}, `${size} selected`), actions],
      ),
      this.#notice.draw(),
    ];
  }

  /**
   * Sessions for which it fails stay selected.
   * @param {string} name
   * @param {string} effect
   */
  async #apply(name, effect) {
    const ids = [...this.#ids];
    const what = `${name} ${count(ids.length, "session")}`;
    if (!(await sure(`${what}? ${effect}`, what))) return "";
    /** @type {string[]} */
    const failures = [];
    const remaining = ids.values();
    const work = async () => {
      for (const id of remaining) {
        try {
          await call(["v1", "sessions", id, name.toLowerCase()], { method: "POST" });
          this.#ids.delete(id);
        } catch (error) {
          if (!(error instanceof Problem)) throw error;
          failures.push(`${id}: ${error.message}`);
        }
      }
    };
    await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, work));
    const done = `${name} requested for ${count(ids.length - failures.length, "session")}.`;
    if (failures.length === 0) return done;
    throw new Problem(409, [`${failures.length} of ${ids.length}. ${done}`, ...failures.slice(0, NAMED_FAILURES)].join("\n"));
  }
}
