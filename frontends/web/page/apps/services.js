// The services of an app with attached workers: each one's versions, and the workers of each version.

import { html } from "../elements.js";
import { table } from "../words.js";

/** @typedef {import("./api.js").App} App */
/** @typedef {import("./api.js").Worker} Worker */

const HEADINGS = ["Service", "Version", "Workers", "Runs revisions", "State"];

/**
 * Nothing for an app whose code is uploaded.
 * @param {App} app
 */
export function services({ workers, releases, revisions }) {
  if (workers.length === 0 && revisions.every(({ version }) => version === null)) return false;
  /** @type {Map<string, Worker[]>} */
  const versions = new Map();
  for (const worker of workers) {
    const key = JSON.stringify([worker.roles, worker.version]);
    versions.set(key, [...(versions.get(key) ?? []), worker]);
  }
  const awaited = releases.filter(({ released }) => !released).flatMap(({ roles }) => roles);
  const running = [...versions].sort(([one], [other]) => one.localeCompare(other, "en", { numeric: true })).map(([, group]) => cells(group, awaited));
  const needed = new Set([...revisions.flatMap(({ absent_roles }) => absent_roles), ...awaited]);
  const down = [...needed].filter((role) => !workers.some(({ roles }) => roles.length === 0 || roles.includes(role)));
  const rows = [...running, ...down.map((role) => [role, "", "", "", html("span", { class: "failure" }, "no worker")])];
  return html("section", { id: "services" }, html("h2", {}, "Services"), table(HEADINGS, rows, "No worker is attached."));
}

/**
 * @param {Worker[]} workers Those of one version of a service.
 * @param {string[]} awaited The roles whose services have yet to release the newest protocol.
 */
function cells(workers, awaited) {
  const { roles, version } = /** @type {Worker} */ (workers[0]);
  const revisions = [...new Set(workers.flatMap((worker) => worker.revisions))].sort((one, other) => one - other);
  const names = workers.map(({ name, leaving }) => html("div", {}, leaving ? `${name} (leaving)` : name));
  let state = revisions.length > 0 ? "serving" : "gets no sessions";
  if (roles.some((role) => awaited.includes(role))) state += "; must release the new protocol";
  if (workers.every(({ leaving }) => leaving)) state = "leaving";
  const note = html("span", state === "serving" || state === "leaving" ? {} : { class: "failure" }, state);
  return [roles.join(", ") || "all roles", version, names, revisions.join(", "), note];
}
