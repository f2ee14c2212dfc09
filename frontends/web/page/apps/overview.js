// The deployed apps with their workflows, limits, revisions and schedules.

import { may } from "../calls.js";
import { html } from "../elements.js";
import { lasting, table } from "../words.js";
import { listApps } from "./api.js";
import { foldNames } from "./families.js";
import { Notice } from "./notice.js";
import { age, badge, note, searchUrl, startUrl } from "./parts.js";
import { scheduleTable } from "./schedules.js";

/** @typedef {import("./api.js").App} App */

const UNFINISHED = ["running", "waiting", "queued", "delayed", "paused"];

export class Overview {
  title = "Apps";
  pace = 2000;
  /** @type {Date | undefined} */
  seen;
  /** @type {App[]} */
  #apps = [];
  #notice = new Notice();

  async look() {
    this.#apps = await listApps();
    this.seen = new Date();
  }

  /** @param {import("./api.js").Act} act */
  draw(act) {
    const cards = this.#apps.map((app) => card(app, this.#notice.performer(act)));
    return [html("h1", {}, "Apps"), this.#notice.draw(), cards.length > 0 ? cards : note("No apps yet. Deploy one with “rekindle deploy”.")];
  }
}

/**
 * @param {App} app
 * @param {import("./notice.js").Perform} perform
 */
export function card({ name, workflows, limits, active, queued, max_concurrent, queued_since_ms, sessions: counts, deleted, revisions, schedules, client_schedules }, perform) {
  const link = (/** @type {string} */ text, /** @type {import("./api.js").Query} */ query = {}) =>
    html("a", { href: searchUrl({ app: name, ...query }) }, text);
  const hasProtocol = revisions.some(({ protocol }) => protocol);
  const revisionRows = revisions.map(({ number, deployed_ms, sessions, protocol, roles, version }, at) => [
    [number, version && `, version ${version}`, at === revisions.length - 1 && !deleted && " (latest)"],
    age(deployed_ms),
    sessions,
    ...(hasProtocol ? [protocol, foldNames(roles).join(", ")] : []),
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
      client_schedules > 0 && html("a", { href: `#/apps/${encodeURIComponent(name)}` }, `Schedules from clients: ${client_schedules}`),
    ),
    workflows.length > 0 && table(["Workflow", "Unfinished sessions", "At once", "Actions"], workflows.map(workflowRow)),
    limits.length > 0 && table(["Limit of steps", "Allows", "Running", "Waiting"], limits.flatMap(limitRows)),
    table(["Revision", "Deployed", "Unfinished sessions", ...(hasProtocol ? ["Protocol", "Roles"] : [])], revisionRows.reverse(), "No revisions."),
    schedules.length > 0 && scheduleTable(schedules, perform),
  );
}

/** @param {import("./api.js").Workflow} workflow */
function workflowRow({ name, sessions, max_concurrent, max_concurrent_per_key }) {
  const statuses = UNFINISHED.filter((status) => sessions[status] > 0);
  const links = statuses.map((status) => html("a", { href: searchUrl({ app: name, status }) }, `${sessions[status]} ${status}`));
  return [
    html("a", { href: searchUrl({ app: name }) }, name),
    html("span", { class: "facts" }, links.length > 0 ? links : "none"),
    [max_concurrent, max_concurrent_per_key && `${max_concurrent_per_key} per key`].filter(Boolean).join(", ") || "any number",
    may("operate") && html("a", { href: startUrl(name) }, "Start"),
  ];
}

/**
 * A limit with the values that apply to it, and then the keys that have their own.
 * @param {import("./api.js").Limit} limit
 */
function limitRows(limit) {
  const { name, held, waiting, overrides, override_count } = limit;
  const ofAllKeys = overrides.filter(({ key }) => key === null);
  const values = ofAllKeys.length > 0 ? `${allowed(...ofAllKeys, limit)} (declared: ${allowed(limit)})` : allowed(limit);
  const keys = overrides.filter(({ key }) => key !== null).map((own) => [`${name} for ${own.key}`, allowed(own, ...ofAllKeys, limit), "", ""]);
  const omitted = override_count - overrides.length;
  return [[name, values, held, waiting], ...keys, ...(omitted > 0 ? [[`${name} for ${omitted} more keys`, "see rekindle app limit", "", ""]] : [])];
}

/** @param {Omit<import("./api.js").LimitOverride, "key">[]} layers The first one that has a value decides it. */
function allowed(...layers) {
  const concurrent = layers.find((layer) => layer.concurrent)?.concurrent;
  const rated = layers.find((layer) => layer.period_ms);
  return [concurrent && `${concurrent} at once`, rated?.period_ms && `${rated.rate} per ${lasting(rated.period_ms)}`].filter(Boolean).join(", ");
}
