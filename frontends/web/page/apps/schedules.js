// The table of schedules, and the section of an app's page that lists and sets those of clients.

import { call, may } from "../calls.js";
import { html, sure } from "../elements.js";
import { lasting, table } from "../words.js";
import { get } from "./api.js";
import { inputFor, jsonObject } from "./forms.js";
import { button, field, labelLinks, options, searchUrl, valueOf, withCode } from "./parts.js";

/** @typedef {import("./api.js").Schedule} Schedule */
/** @typedef {import("./notice.js").Perform} Perform */

const PAGE_SIZE = 25;
/** @type {[key: string, label: string, schema: import("./api.js").Schema][]} */
const SETTINGS = [
  ["cron", "Times (cron)", { type: "string" }],
  ["timezone", "Time zone", { type: "string" }],
  ["input", "Input", {}],
  ["labels", "Labels", { type: "object" }],
  ["key", "Key", { type: "string" }],
  ["overlap", "Overlap", { enum: ["skip", "allow"] }],
  ["max_late_ms", "Skip a tick that is late by (ms)", { type: "integer" }],
];

/**
 * @param {Schedule[]} schedules
 * @param {Perform} perform
 */
export function scheduleTable(schedules, perform) {
  const rows = schedules.map((schedule) => {
    const { app, name, owner, cron, timezone, labels, paused, skipped_late, skipped_overlap } = schedule;
    const actions = [paused ? "Resume" : "Pause", "Trigger", ...(owner === "client" ? ["Delete"] : [])];
    const skipped = [skipped_late > 0 && `${skipped_late} late`, skipped_overlap > 0 && `${skipped_overlap} overlapping`];
    return [
      [html("a", { href: searchUrl({ app, label: `schedule=${name}` }) }, name), " ", labelLinks(labels)],
      html("code", {}, cron),
      timezone,
      nextStart(schedule),
      skipped.filter(Boolean).join(", "),
      may("operate") && actions.map((action) => button(action, () => perform(() => control(app, name, action)))),
    ];
  });
  return table(["Schedule", "Times", "Time zone", "Next start", "Skipped ticks", "Actions"], rows, "No schedules.");
}

/** @param {Schedule} schedule */
function nextStart({ app, name, next_ms, paused, blocked_by, blocked_reason }) {
  if (blocked_by) {
    const href = searchUrl({ app, label: `schedule=${name}`, status: blocked_by.status });
    return html("a", { href }, `blocked by ${blocked_by.status} session ${blocked_by.id}`);
  }
  if (paused) return "paused";
  if (blocked_reason) return withCode(`blocked: ${blocked_reason}`);
  return next_ms ? html("time", { title: new Date(next_ms).toISOString() }, `in ${lasting(Math.max(0, next_ms - Date.now()))}`) : "never";
}

/**
 * @param {string} app
 * @param {string} schedule
 * @param {string} action
 */
async function control(app, schedule, action) {
  const path = ["v1", "apps", app, "schedules", schedule];
  if (action === "Delete") {
    if (!(await sure(`Delete the schedule ${schedule}? Its sessions continue.`, "Delete the schedule"))) return "";
    await call(path, { method: "DELETE" });
    return `Deleted ${schedule}.`;
  }
  if (action === "Trigger" && !(await sure(`Start a session of ${schedule} now?`, "Trigger the schedule"))) return "";
  const { sessions } = await (await call([...path, action.toLowerCase()], { method: "POST" })).json();
  return action === "Trigger" ? `Started ${sessions[0].id}.` : `${action}d ${schedule}.`;
}

export class ClientSchedules {
  /** @type {{schedules: Schedule[], next_page_token: string | null}} */
  #page = { schedules: [], next_page_token: null };
  #pageToken = "";
  /** A name, or a label as NAME=VALUE. */
  #filter = "";

  /** @param {import("./api.js").App | undefined} app */
  async look(app) {
    const query = { [this.#filter.includes("=") ? "label" : "name"]: this.#filter, limit: PAGE_SIZE, page_token: this.#pageToken };
    this.#page = app?.client_schedules ? await get(["v1", "apps", app.name, "schedules"], query) : { schedules: [], next_page_token: null };
  }

  /**
   * @param {import("./api.js").App} app
   * @param {import("./api.js").Act} act
   * @param {Perform} perform
   */
  draw(app, act, perform) {
    const { schedules, next_page_token: next } = this.#page;
    const turnTo = (/** @type {string} */ token) => act(() => (this.#pageToken = token));
    const search = (/** @type {Event} */ event) => {
      this.#filter = valueOf(event).trim();
      return turnTo("");
    };
    return html(
      "section",
      { id: "client-schedules" },
      html("h2", {}, "Schedules from clients"),
      app.client_schedules > 0 && field("Find by name, or by label as NAME=VALUE", html("input", { id: "schedule-filter", type: "search", onchange: search })),
      scheduleTable(schedules.filter(({ owner }) => owner === "client"), perform),
      (next !== null || this.#pageToken !== "") &&
        html("p", {}, button("First page", this.#pageToken !== "" && (() => turnTo(""))), button("Next page", next !== null && (() => turnTo(next)))),
      may("operate") && !app.deleted && form(app, perform),
    );
  }
}

/**
 * @param {import("./api.js").App} app
 * @param {Perform} perform
 */
function form(app, perform) {
  const settings = SETTINGS.map(([key, label, schema]) => ({ key, ...inputFor(schema, label, key === "cron", `schedule-${key}`) }));
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
    return perform(async () => {
      const name = String(data.get("schedule-name"));
      const body = jsonObject(Object.fromEntries(settings.map(({ key, read }) => [key, read(data)])));
      const reply = await call(["v1", "apps", String(data.get("schedule-workflow")), "schedules", name], { method: "PUT", body });
      const { warnings } = await reply.json();
      return [`${reply.status === 201 ? "Created" : "Replaced"} ${name}.`, ...warnings].join(" ");
    });
  };
  const controls = [
    field("Workflow", html("select", { name: "schedule-workflow" }, options(app.workflows.map(({ name }) => [name]), ""))),
    field("Schedule name", html("input", { name: "schedule-name", required: true })),
    settings.map((setting) => setting.controls),
    html("p", {}, html("button", { class: "strong" }, "Set the schedule")),
  ];
  return html("details", { id: "set-schedule" }, html("summary", {}, "Create or replace a schedule"), html("form", { class: "start", onsubmit: submit }, controls));
}
