// The list of sessions: filters, the sessions that need attention, and pages of the rest. The filters are part of the URL.
//
// By default a child is in its parent's tree. It has a row of its own only if a filter asks for it, and not by an inherited label.

import { may } from "../calls.js";
import { html } from "../elements.js";
import { lasting, table } from "../words.js";
import { find, get, listApps } from "./api.js";
import { Selection } from "./bulk.js";
import { DAY_MS, age, appSessionUrl, breakable, button, field, labelLinks, note, options, searchUrl, startUrl, valueOf, versionName, workflowName } from "./parts.js";
import { explanation, statusBadge } from "./status.js";
import { OpenTrees, branch, omission } from "./tree.js";

/**
 * @typedef {import("./api.js").Summary} Summary
 * @typedef {import("./api.js").Act} Act
 * @typedef {{search: string, app: string, version: string, status: string, label: string, children: string, since: string, from: string, until: string, ended_since: string, ended_until: string}} Filter
 * @typedef {{sessions: Summary[], next_page_token: string | null}} AppPage
 * @typedef {{status: string, started: number, cells: import("../elements.js").Child[]}} Row
 */

const PAGE = 50;
const API_PAGE = 1000;
/** How many sessions of each kind are shown above the list. */
const ATTENTION = 5;
const STATUSES = "running waiting queued delayed paused completed failed timed_out cancelled terminated".split(" ");
const UNFINISHED = STATUSES.slice(0, STATUSES.indexOf("completed"));
const NEEDS_ATTENTION = "paused,failed,timed_out";
/** The filter offers these like statuses, although such a session keeps its own. */
const STRANDED = "stranded";
const RETRYING = "retrying";
const ORPHANED = "orphaned";
const AWAITS_WORKER = "awaits_worker";
const CONDITIONS = [STRANDED, AWAITS_WORKER, RETRYING, ORPHANED];
/** A single failed attempt needs no attention yet. */
const WORRYING_ATTEMPTS = 2;
const PERIODS = [["", "any time"], ["900", "last 15 minutes"], ["3600", "last hour"], ["86400", "last day"], ["604800", "last week"]];
const HEADINGS = ["Session", "Status", "Workflow", "Started", "Took", "Details"];

export class Search {
  title = "Sessions";
  pace = 2000;
  /** @type {Date | undefined} */
  seen;
  /** @type {Filter} */
  #filter;
  /** The tokens of the pages from the first to the current one. */
  #tokens = [""];
  /** Counts changes of the filter and the page. */
  #version = 0;
  /** @type {Awaited<ReturnType<typeof load>> | undefined} */
  #found;
  #selection = new Selection();
  #trees = new OpenTrees();

  /** @param {URLSearchParams} query */
  constructor(query) {
    const value = (/** @type {string} */ name) => query.get(name) ?? "";
    this.#filter = { search: value("search"), app: value("app"), version: value("version"), status: value("status"), label: value("label"), children: value("children"), since: value("since"), from: value("from"), until: value("until"), ended_since: value("ended_since"), ended_until: value("ended_until") };
  }

  async look() {
    let version;
    // The filter may change while a request is in flight.
    while (version !== this.#version) {
      version = this.#version;
      this.#found = await load(this.#filter, this.#tokens.at(-1) ?? "");
      await this.#trees.load(this.#found.page.sessions);
    }
    this.seen = new Date();
  }

  /** @param {Act} act */
  draw(act) {
    if (!this.#found) return [];
    const { apps, exact, attention, page } = this.#found;
    const change = (/** @type {() => unknown} */ action) => () => {
      this.#version += 1;
      return act(action);
    };
    const next = page.next_page_token;
    const hasApps = page.sessions.length > 0 || this.#tokens.length > 1;
    const isFiltered = Object.values(this.#filter).some(Boolean);
    return [
      html("div", { class: "title" }, html("h1", {}, "Sessions"), apps.length > 0 && may("operate") && html("a", { class: "buttons", href: startUrl(this.#filter.app) }, "Start a session")),
      this.#form([...new Set(apps.flatMap((app) => [app, ...app.workflows]).map(({ name }) => name))], act),
      html("div", {}, (hasApps || apps.length > 0) && this.#selection.draw((limit) => this.#unfinished(limit), act)),
      exact.length > 0 && section("exact", "Exact id", exact),
      attention.rows.length > 0 &&
        section("attention", "Need attention", attention.rows, html(
          "span",
          { class: "facts" },
          attention.hasMore && html("b", {}, "There are more."),
          html("a", { href: searchUrl({ status: NEEDS_ATTENTION }) }, "All paused and failed sessions"),
          html("a", { href: searchUrl({ status: RETRYING }) }, "All that retry a step"),
          html("a", { href: searchUrl({ status: ORPHANED }) }, "All with orphaned steps"),
        )),
      hasApps &&
        section("of-apps", "Sessions, newest first", page.sessions.flatMap((it) => this.#family(it, act, change)), pager(
          `Page ${this.#tokens.length}`,
          this.#tokens.length > 1 && change(() => this.#tokens.pop()),
          next !== null && change(() => this.#tokens.at(-1) !== next && this.#tokens.push(next)),
        )),
      !hasApps && exact.length === 0 &&
        note(isFiltered ? "No session matches these filters." : "No sessions yet. Start one with “rekindle session start”."),
    ];
  }

  drawn() {
    this.#selection.update();
    return false;
  }

  /**
   * The row of a session, and those of its descendants if its tree is open.
   * @param {Summary} session
   * @param {Act} act
   * @param {(action: () => unknown) => () => unknown} change
   * @returns {Row[]}
   */
  #family(session, act, change) {
    const tree = this.#trees.of(session);
    const name = [this.#selection.checkbox(session, act), sessionLink(session), this.#trees.toggle(session, change), tree && omission(tree)];
    const descendants = tree?.descendants ?? [];
    return [appRow(session, name), ...descendants.map((it) => appRow({ ...it, labels: differingLabels(it, session) }, branch(it)))];
  }

  /** @param {number} limit */
  async #unfinished(limit) {
    const statuses = UNFINISHED.filter((status) => !this.#filter.status || this.#filter.status.split(",").includes(status));
    if (CONDITIONS.includes(this.#filter.status)) statuses.push(this.#filter.status);
    return statuses.length === 0 ? [] : (await listSessions(this.#filter, ownLabels(this.#filter), statuses.join(","), limit)).sessions.filter((it) => it.finished_ms === null).map(({ id }) => id);
  }

  /**
   * @param {string[]} apps
   * @param {Act} act
   */
  #form(apps, act) {
    const filter = this.#filter;
    const set = (/** @type {keyof Filter} */ name) => (/** @type {Event} */ event) => {
      this.#filter = { ...this.#filter, [name]: valueOf(event) };
      this.#tokens = [""];
      this.#version += 1;
      this.#selection.clear();
      history.replaceState(null, "", searchUrl(this.#filter));
      return act(() => {});
    };
    const input = (/** @type {keyof Filter} */ name, /** @type {string} */ placeholder) =>
      html("input", { id: name, type: "search", value: filter[name], placeholder, autocomplete: "off", oninput: set(name) });
    const time = (/** @type {keyof Filter} */ name) => html("input", { id: name, type: "datetime-local", value: filter[name], onchange: set(name) });
    const select = (/** @type {keyof Filter} */ name, /** @type {string[][]} */ choices) => {
      const other = choices.some(([value]) => value === filter[name]) ? [] : [[filter[name]]];
      return html("select", { id: name, onchange: set(name) }, options([...choices, ...other], filter[name]));
    };
    const statuses = STATUSES.map((status) => [status, status.replace("_", " ")]);
    return html(
      "form",
      { class: "filters", role: "search", onsubmit: (event) => event.preventDefault() },
      field("Id", input("search", "any part of an id")),
      field("App or workflow", select("app", [["", "all"], ...apps.map((name) => [name])])),
      field("Status", select("status", [["", "all"], [NEEDS_ATTENTION, "needs attention"], ...CONDITIONS.map((name) => [name, name.replace("_", " ")]), ...statuses])),
      field("Version", input("version", "2, or role=7")),
      field("Labels", input("label", "name=value, …")),
      field("Children", select("children", [["", "in trees"], ["rows", "also as rows"]])),
      field("Started", select("since", PERIODS)),
      field("Started from", time("from")),
      field("Started before", time("until")),
      field("Ended from", time("ended_since")),
      field("Ended before", time("ended_until")),
    );
  }
}

/** @param {Filter} filter */
function criteria(filter) {
  const recent = Number(filter.since) > 0 ? Math.round(Date.now() - Number(filter.since) * 1000) : 0;
  const since_ms = Math.max(0, recent, Date.parse(filter.from) || 0) || "";
  const limit = (/** @type {string} */ time) => (Number.isNaN(Date.parse(time)) ? "" : Math.max(1, Date.parse(time)));
  const times = { since_ms, until_ms: limit(filter.until), ended_since_ms: limit(filter.ended_since), ended_until_ms: limit(filter.ended_until) };
  // A comma starts another label only before `name=`. A name without a value is ignored, because it is still being typed.
  const label = filter.label.split(/,(?=[^,]*=)/).map((pair) => pair.trim()).filter((pair) => pair.includes("="));
  return { search: filter.search.trim(), app: filter.app, version: filter.version.trim(), ...times, label };
}

/** @param {Filter} filter */
const ownLabels = ({ children }) => ({ own_labels: children ? "" : "true" });

/**
 * A page of the main list. Without any root, it has the children whose parents are deleted or beyond the token's reach.
 * @param {Filter} filter
 * @param {string} token
 */
async function listPage(filter, token) {
  const { search, app, version, label } = criteria(filter);
  if (![filter.children, filter.status, search, app, version, ...label].some(Boolean)) {
    const roots = await listSessions(filter, { roots: "true" }, "", PAGE, token);
    if (roots.sessions.length > 0) return roots;
  }
  return listSessions(filter, ownLabels(filter), filter.status, PAGE, token);
}

/**
 * @param {Filter} filter
 * @param {import("./api.js").Query} children The parameters that leave out children.
 * @param {string} status
 * @param {number} limit
 */
async function listSessions(filter, children, status, limit, page_token = "") {
  /** @type {AppPage} */
  const page = { sessions: [], next_page_token: page_token };
  /** @type {Record<string, string>} */
  const state = CONDITIONS.includes(status) ? { [status]: "true" } : { status };
  // A page of the API may be short.
  while (page.next_page_token !== null && page.sessions.length < limit) {
    const position = { limit: Math.min(API_PAGE, limit - page.sessions.length), page_token: page.next_page_token };
    /** @type {AppPage} */
    const more = await get(["v1", "sessions"], { ...criteria(filter), ...children, ...state, ...position });
    page.sessions.push(...more.sessions);
    page.next_page_token = more.next_page_token;
  }
  return page;
}

/**
 * @param {Filter} filter
 * @param {string} token
 */
async function load(filter, token) {
  const { search } = criteria(filter);
  const ofApps = listSessions.bind(null, filter, {});
  const attention = async () => {
    if (filter.status || search || token) return { rows: [], hasMore: false };
    const [paused, failed, stranded, unserved, orphaned, retrying] = await Promise.all([
      ofApps("paused", ATTENTION + 1),
      ofApps("failed,timed_out", ATTENTION + 1),
      ofApps(STRANDED, ATTENTION + 1),
      ofApps(AWAITS_WORKER, ATTENTION + 1),
      ofApps(ORPHANED, ATTENTION + 1),
      ofApps(RETRYING, PAGE),
    ]);
    // A failure cannot be resolved, so it leaves this section after a day.
    const recent = Date.now() - DAY_MS;
    const worrying = retrying.sessions.filter((it) => !it.stranded && (it.retrying?.attempts ?? 0) >= WORRYING_ATTEMPTS);
    const kinds = [paused.sessions, failed.sessions.filter((it) => (it.finished_ms ?? Infinity) > recent), stranded.sessions, unserved.sessions, worrying, orphaned.sessions];
    const sessions = new Map(kinds.flatMap((kind) => kind.slice(0, ATTENTION)).map((it) => [it.id, it]));
    const rows = [...sessions.values()].map((it) => appRow(it));
    rows.sort((one, other) => Number(other.status === "paused") - Number(one.status === "paused") || other.started - one.started);
    return { rows, hasMore: kinds.some((kind) => kind.length > ATTENTION) };
  };
  const exact = async () => {
    const app = search && (await find(search)).app;
    return app ? [appRow(app)] : [];
  };
  const all = await Promise.all([listPage(filter, token), exact(), attention(), listApps()]);
  return { page: all[0], exact: all[1], attention: all[2], apps: all[3] };
}

/** @param {Summary} session */
const sessionLink = ({ id }) => html("a", { href: appSessionUrl(id) }, breakable(id));

/**
 * The labels of a descendant that its place in the tree does not already tell.
 * @param {Summary} descendant
 * @param {Summary} root
 */
const differingLabels = ({ labels, parent }, root) =>
  Object.fromEntries(Object.entries(labels).filter(([name, value]) => value !== (name === "parent" ? parent : root.labels[name])));

/**
 * @param {Summary} session
 * @param {import("../elements.js").Child} name
 * @returns {Row}
 */
function appRow(session, name = sessionLink(session)) {
  const { status, started_ms, finished_ms, labels, orphaned_step_count, held_by, stranded } = session;
  const orphans = orphaned_step_count > 0 && html("div", { class: "failure" }, `orphaned steps: ${orphaned_step_count}`);
  const cells = [
    name,
    [statusBadge(session), stranded && html("div", {}, html("a", { class: "failure", href: searchUrl({ status: STRANDED }) }, STRANDED))],
    [breakable(workflowName(session)), " ", html("small", {}, versionName(session, "rev.").replace(" ", "\u00a0"))],
    age(started_ms),
    finished_ms === null ? "" : lasting(finished_ms - started_ms),
    [orphans, html("span", { class: held_by.length === 0 && !stranded && "brief" }, explanation(session)), labelLinks(labels)],
  ];
  return { status, started: started_ms, cells };
}

/**
 * @param {string} id
 * @param {string} heading
 * @param {Row[]} rows
 * @param {HTMLElement | false} [footer]
 */
const section = (id, heading, rows, footer) =>
  html(
    "section",
    { id, class: "sessions" },
    html("h2", {}, heading),
    table(HEADINGS, rows.map(({ cells }) => cells), "No more sessions."),
    footer && html("p", { class: "pager" }, footer),
  );

/**
 * @param {string} position
 * @param {(() => unknown) | false} previous
 * @param {(() => unknown) | false} next
 */
const pager = (position, previous, next) =>
  (previous || next) && html("span", { class: "choice" }, button("Previous", previous), position, button("Next", next));
