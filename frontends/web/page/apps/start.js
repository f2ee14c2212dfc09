// The form that starts a session.

import { Problem, call, may } from "../calls.js";
import { html } from "../elements.js";
import { listApps, readSchemas } from "./api.js";
import { inputFor, jsonObject } from "./forms.js";
import { Notice } from "./notice.js";
import { appSessionUrl, field, note, options, startUrl, valueOf } from "./parts.js";

/** @type {[key: string, label: string, type: string][]} */
const OPTIONS = [["id", "Session id", "string"], ["key", "Key", "string"], ["priority", "Priority", "integer"], ["labels", "Labels", "object"], ["sizes", "Family sizes", "object"]];

export class Start {
  title = "Start a session";
  pace = 5000;
  /** @type {Date | undefined} */
  seen;
  #workflow;
  /** @type {string[]} */
  #names = [];
  /** @type {import("./api.js").Schemas | undefined} */
  #schemas;
  #notice = new Notice();
  /** Stays the same, so that a second click after a lost reply starts no second session. */
  #defaultId = [...crypto.getRandomValues(new Uint8Array(8))].map((byte) => byte.toString(16).padStart(2, "0")).join("");

  /** @param {string} workflow A workflow, an app, or nothing. */
  constructor(workflow) {
    this.#workflow = workflow;
  }

  async look() {
    const all = (await listApps()).flatMap((app) => app.workflows.map(({ name }) => ({ app: app.name, name })));
    const chosen = all.find(({ name }) => name === this.#workflow) ?? all.find(({ app }) => ["", app].includes(this.#workflow));
    this.#workflow = chosen?.name ?? this.#workflow;
    this.#names = [...new Set([...all.map(({ name }) => name), this.#workflow])];
    this.#schemas ??= chosen && (await readSchemas(chosen.app));
    this.seen = new Date();
  }

  /** @param {import("./api.js").Act} act */
  draw(act) {
    const heading = html("h1", {}, this.title);
    if (!may("operate")) return [heading, note("Starting a session needs a token with the permission “operate”.")];
    if (!this.#workflow) return [heading, note("No apps yet. Deploy one with “rekindle deploy”.")];
    const described = this.#schemas?.workflows?.[this.#workflow];
    const input = described?.input === null ? undefined : inputFor(described?.input ?? {}, "Input", described?.has_default === false);
    const others = OPTIONS.map(([key, label, type]) => ({ key, ...inputFor({ type }, label, false, `option-${key}`) }));
    const submit = (/** @type {Event} */ event) => {
      event.preventDefault();
      const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
      const fields = () => ({ input: input?.read(data), ...Object.fromEntries(others.map(({ key, read }) => [key, read(data)])) });
      return this.#notice.performer(act)(() => this.#start(fields()));
    };
    const choose = (/** @type {Event} */ event) => (location.hash = startUrl(valueOf(event)));
    return [
      heading,
      this.#notice.draw(),
      html(
        "form",
        { class: "start", onsubmit: submit },
        field("Workflow", html("select", { id: "workflow", onchange: choose }, options(this.#names.map((name) => [name]), this.#workflow))),
        note(described?.description ?? ""),
        input?.controls,
        html("fieldset", {}, html("legend", {}, "Options"), others.map(({ controls }) => controls)),
        html("p", {}, html("button", { class: "strong" }, "Start")),
      ),
    ];
  }

  /** @param {Record<string, string | undefined>} fields As JSON. */
  async #start(fields) {
    const body = jsonObject({ ...fields, id: fields.id ?? JSON.stringify(this.#defaultId) });
    const { id, created } = await (await call(["v1", "apps", this.#workflow, "sessions"], { method: "POST", body })).json();
    if (!created && fields.id) throw new Problem(409, `a session ${id} already exists`);
    location.hash = appSessionUrl(id);
    return "";
  }
}
