// What the workers of a session say.

import { Problem, ask } from "./calls.js";
import { html } from "./elements.js";

const PACE = 2000;

export class Logs {
  lines = [];
  missing = [];
  role = "";
  #next = 0;

  constructor(session) {
    this.session = session;
  }

  /** Asks again, now and then; `over` when there will be no more. Nobody waits for it: a host may not answer. */
  async look(over) {
    if (performance.now() < this.#next || this.complete) return;
    this.#next = Infinity;
    try {
      const { lines, missing } = await ask("sessions", this.session, "logs");
      Object.assign(this, { lines, missing, complete: over && missing.length === 0 });
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      this.missing = [problem.message];
    }
    this.#next = performance.now() + PACE;
  }

  draw(roles, again) {
    const choose = (event) => {
      this.role = event.target.value;
      again();
    };
    const lines = this.lines.filter(({ role }) => this.role === "" || role === this.role);
    return [
      html(
        "p",
        { class: "choice" },
        html("label", { for: "speaker" }, "Role"),
        html(
          "select",
          { id: "speaker", onchange: choose },
          html("option", { value: "" }, "all"),
          roles.map((role) => html("option", { value: role }, role)),
        ),
      ),
      this.missing.map((what) => html("p", { class: "none" }, what)),
      lines.length === 0
        ? html("p", { class: "none" }, "No worker has logged anything.")
        : html("ol", { class: "log", tabindex: 0, "aria-label": "Worker logs" }, lines.map(line)),
    ];
  }
}

function line({ role, incarnation, at_ms, text, missing }) {
  const time = at_ms === undefined ? "" : new Date(at_ms).toISOString().slice(11, 23);
  return html(
    "li",
    {},
    html("time", {}, time),
    html("b", { title: `incarnation ${incarnation}` }, role),
    html("span", {}, text ?? `… ${missing} lines are not kept`),
  );
}
