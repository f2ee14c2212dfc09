// One app, with its services and the recovery table of its newest revision.

import { html } from "../elements.js";
import { table } from "../words.js";
import { get, listApps } from "./api.js";
import { Notice } from "./notice.js";
import { card } from "./overview.js";
import { note } from "./parts.js";
import { ClientSchedules } from "./schedules.js";
import { services } from "./services.js";
import { compareVersions, versionTable } from "./versions.js";

/**
 * @typedef {{workflow: string, role: string, state: string, resumes: Record<string, string[]>, untouched: string[],
 *   stays_down: boolean}} Row
 */

const HEADINGS = ["If this role fails", "here", "these roles may go back", "Unaffected"];

export class AppPage {
  pace = 2000;
  /** @type {Date | undefined} */
  seen;
  /** @type {import("./api.js").App | undefined} */
  #app;
  /** @type {Row[]} */
  #rows = [];
  /** @type {import("./versions.js").Compared[]} */
  #versions = [];
  #notice = new Notice();
  #schedules = new ClientSchedules();

  /** @param {string} name */
  constructor(name) {
    this.title = name;
  }

  async look() {
    const app = (await listApps()).find(({ name }) => name === this.title);
    const newest = app?.revisions.at(-1);
    if (newest && newest.deployed_ms !== this.#app?.revisions.at(-1)?.deployed_ms) {
      /** @type {{rows: Row[]}} */
      const reply = await get(["v1", "apps", this.title, "recovery-table"], { revision: newest.number });
      this.#rows = reply.rows;
    }
    this.#versions = app ? await compareVersions(app) : [];
    await this.#schedules.look(app);
    this.#app = app;
    this.seen = new Date();
  }

  /** @param {import("./api.js").Act} act */
  draw(act) {
    const heading = html("h1", {}, "App");
    if (!this.#app) return [heading, note(`There is no app “${this.title}”.`)];
    const rows = table(HEADINGS, this.#rows.map(cells), "No role has code.");
    const recovery = html("section", { id: "recovery-table" }, html("h2", {}, "Recovery table"), rows);
    const versions = versionTable(this.title, this.#versions);
    const schedules = this.#schedules.draw(this.#app, act, this.#notice.performer(act));
    return [heading, this.#notice.draw(), card(this.#app, this.#notice.performer(act)), versions, services(this.#app), schedules, recovery];
  }
}

/** @param {Row} row */
function cells({ workflow, role, state, resumes, untouched, stays_down }) {
  const roles = Object.keys(resumes).join(", ");
  return [
    workflow && workflow !== role ? `${role} in ${workflow}` : role,
    state === "any" ? "anywhere" : state === "end" ? "after its last message" : `about to ${state}`,
    stays_down ? `${roles || "none"}; it stays down` : roles || "none; it replays alone",
    untouched.join(", "),
  ];
}
