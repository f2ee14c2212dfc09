// The versions of an app with their shares of new sessions, and how the recent sessions of a canary compare with the current version's.

import { html } from "../elements.js";
import { table } from "../words.js";
import { get } from "./api.js";
import { searchUrl } from "./parts.js";

/** @typedef {import("./api.js").App} App */
/** @typedef {import("./api.js").Version & {filter: string, statuses: string[] | null}} Compared */

const SAMPLE = 500;
const HEADINGS = ["Version", "Service", "State", "New sessions", "Latest sessions", "Failed", "Paused"];

/**
 * Reads the latest sessions of each canary, and of the current version beside it.
 * @param {App} app
 * @returns {Promise<Compared[]>}
 */
export function compareVersions({ name, versions, revisions }) {
  const leading = revisions.at(-1)?.version;
  const hasCanary = (/** @type {string[]} */ roles) => versions.some((it) => it.state === "canary" && it.roles.join() === roles.join());
  const current = versions.find((it) => it.state === "current" && it.label === leading);
  return Promise.all(versions.map(async (version) => {
    const isLeading = version.roles.length === 0 || version.roles.join() === current?.roles.join();
    const filter = isLeading ? version.label : `${version.roles[0]}=${version.label}`;
    if (!hasCanary(version.roles) || !["canary", "current"].includes(version.state)) return { ...version, filter, statuses: null };
    /** @type {{sessions: import("./api.js").Summary[]}} */
    const { sessions } = await get(["v1", "sessions"], { app: name, version: filter, limit: SAMPLE });
    return { ...version, filter, statuses: sessions.map(({ status }) => status) };
  }));
}

/**
 * @param {string} app
 * @param {Compared[]} versions
 */
export function versionTable(app, versions) {
  if (versions.length === 0) return false;
  const rows = versions.map(({ name, roles, state, share, filter, statuses }) => {
    const part = (/** @type {string} */ status) => {
      if (!statuses?.length) return "";
      const count = statuses.filter((it) => status.split(",").includes(it)).length;
      const text = `${count} (${((100 * count) / statuses.length).toFixed(1)}%)`;
      return html("a", { class: count > 0 && "failure", href: searchUrl({ app, version: filter, status }) }, text);
    };
    const link = html("a", { href: searchUrl({ app, version: filter }) }, name);
    return [link, roles.join(", ") || "all roles", state, `${share}%`, String(statuses?.length ?? ""), part("failed,timed_out"), part("paused")];
  });
  return html("section", { id: "versions" }, html("h2", {}, "Versions"), table(HEADINGS, rows, ""));
}
