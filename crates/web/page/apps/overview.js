// The deployed apps with their queues, revisions and schedules.

import { html } from "../elements.js";
import { lasting, table } from "../words.js";
import { listApps } from "./api.js";
import { foldNames } from "./families.js";
import { age, badge, note, searchUrl } from "./parts.js";

/** @typedef {import("./api.js").App} App */

const UNFINISHED = ["running", "waiting", "queued", "delayed", "paused"];

export class Overview {
  title = "Apps";
  pace = 2000;
  /** @type {Date | undefined} */
  seen;
  /** @type {App[]} */
  #apps = [];

  async look() {
    this.#apps = await listApps();
    this.seen = new Date();
  }

  draw() {
    return [html("h1", {}, "Apps"), this.#apps.length > 0 ? this.#apps.map(card) : note("No apps yet. Deploy one with “rekindle deploy”.")];
  }
}

/** @param {App} app */
export function card({ name, active, queued, max_concurrent, queued_since_ms, sessions: counts, deleted, revisions, schedules }) {
  const link = (/** @type {string} */ text, /** @type {import("./api.js").Query} */ query = {}) =>
    html("a", { href: searchUrl({ app: name, ...query }) }, text);
  const revisionRows = revisions.map(({ number, deployed_ms, sessions, protocol, roles }, at) => [
    at === revisions.length - 1 && !deleted ? `${number} (latest)` : number,
    age(deployed_ms),
    sessions,
    protocol,
    foldNames(roles).join(", "),
  ]);
  const scheduleRows = schedules.map(({ name, cron, timezone, next_ms, paused, blocked_by }) => [
    link(name, { label: `schedule=${name}` }),
    html("code", {}, cron),
    timezone,
    blocked_by ? link(`blocked by ${blocked_by.status} session ${blocked_by.id}`, { label: `schedule=${name}`, status: blocked_by.status }) :
    next_ms > 0 ? html("time", { title: new Date(next_ms).toISOString() }, `in ${lasting(Math.max(0, next_ms - Date.now()))}`) : paused ? "paused" : "never",
  ]);
  return html(
    "section",
    { class: "app" },
    html("div", { class: "title" }, html("h2", {}, link(name)), deleted && badge("deleted")),
    html(
      "p",
      { class: "facts" },
      html("span", {}, max_concurrent > 0 ? `${active} active of at most ${max_concurrent}` : `${active} active`),
      UNFINISHED.map((status) =>
        html(
          "span",
          {},
          link(`${counts[status] ?? 0} ${status}`, { status }),
          status === "queued" && queued > 0 && [", the oldest since ", age(queued_since_ms)],
        ),
      ),
      link("Paused and failed", { status: "paused,failed,timed_out" }),
      html("a", { href: `#/apps/${encodeURIComponent(name)}` }, "Recovery table"),
    ),
    table(["Revision", "Deployed", "Unfinished sessions", "Protocol", "Roles"], revisionRows.reverse(), "No revisions."),
    schedules.length > 0 && table(["Schedule", "Times", "Time zone", "Next start"], scheduleRows),
  );
}
