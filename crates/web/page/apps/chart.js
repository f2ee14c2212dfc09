// The recovery chart of an app session: a lane for each role, with steps and recoveries in the order of time.

import { html, svg } from "../elements.js";
import { count, lasting } from "../words.js";
import { member } from "./families.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./api.js").Step} Step
 * @typedef {import("./api.js").Recovery} Recovery
 * @typedef {{name: string, roles: Set<string>, external: boolean}} Lane
 * @typedef {{lanes: Lane[], x: (lane: number) => number, laneWidth: number, width: number}} Layout
 */

const ROW = 30;
const BAND = 66;
const NARROWEST = 120;
const WIDEST = 240;
/** The average width of a character. */
const LETTER = 7;
/** Members of one family that get a lane of their own. */
const STANDOUTS = 3;

/**
 * One lane for each family, and one for each member that recently failed or restarted on its own.
 * @param {Session} session
 * @returns {Lane[]}
 */
function lanesOf({ roles, steps, recoveries }) {
  const failed = steps.filter((step) => step.errors.length > 0).map((step) => step.role);
  const restarted = recoveries.filter((it) => it.restarted.length <= STANDOUTS).flatMap((it) => it.restarted);
  const notable = [...new Set([...failed, ...restarted].reverse())];
  /** @type {Map<string, Lane>} */
  const lanes = new Map();
  for (const { name: role, external } of roles) {
    const family = member(role)?.family;
    const standsOut = () => notable.filter((other) => member(other)?.family === family).indexOf(role) < STANDOUTS;
    const name = family === undefined || (notable.includes(role) && standsOut()) ? role : `${family}[*]`;
    const lane = lanes.get(name) ?? { name, roles: new Set(), external };
    lanes.set(name, lane);
    lane.roles.add(role);
  }
  return [...lanes.values()].map((lane) => (lane.roles.size === 1 ? { ...lane, name: [...lane.roles][0] } : lane));
}

/**
 * Steps and recoveries by time. Equal steps that follow each other in a lane share a row, until the next recovery.
 * @param {Session} session
 * @param {Lane[]} lanes
 */
function rowsOf({ steps, recoveries }, lanes) {
  const events = [
    ...steps.map((step) => ({ time: step.running ? Number.MAX_VALUE : step.time_ms, step, recovery: -1 })),
    ...recoveries.map(({ time_ms }, recovery) => ({ time: time_ms, step: undefined, recovery })),
  ];
  /** @type {({steps: Step[], lane: number} | {recovery: number})[]} */
  const rows = [];
  /** @type {Map<number, Step[]>} */
  const lastInLane = new Map();
  for (const { step, recovery } of events.sort((one, other) => one.time - other.time)) {
    if (!step) {
      rows.push({ recovery });
      lastInLane.clear();
      continue;
    }
    const lane = lanes.findIndex(({ roles }) => roles.has(step.role));
    const last = lastInLane.get(lane);
    if (last && last[0].name === step.name && last[0].attempts === step.attempts && outcome(last[0]) === outcome(step)) {
      last.push(step);
    } else {
      const row = { steps: [step], lane };
      lastInLane.set(lane, row.steps);
      rows.push(row);
    }
  }
  return rows;
}

/** @param {Step} step */
export const outcome = (step) => (step.running ? "running" : step.retrying ? "retrying" : step.succeeded ? "succeeded" : "failed");

/**
 * @param {string} text
 * @param {number} width
 */
function fit(text, width) {
  const room = Math.max(2, Math.floor(width / LETTER));
  return text.length > room ? `${text.slice(0, room - 1)}…` : text;
}

/**
 * @param {Layout} layout
 * @param {number} lane
 * @param {number} y
 * @param {string} kind
 * @param {string} name
 * @param {string} suffix Never truncated.
 */
function pill({ x, laneWidth }, lane, y, kind, name, suffix = "") {
  const text = fit(name, laneWidth - 20 - suffix.length * LETTER) + suffix;
  const width = text.length * LETTER + 16;
  return svg(
    "g",
    { class: `step ${kind}` },
    svg("title", {}, `${name}${suffix}: ${kind}`),
    svg("rect", { x: x(lane) - width / 2, y: y + 4, width, height: ROW - 8, rx: 11 }),
    svg("text", { x: x(lane), y: y + ROW / 2 + 4, "text-anchor": "middle" }, text),
  );
}

/**
 * @param {Layout} layout
 * @param {Recovery} recovery
 * @param {number} number
 * @param {number} y
 */
function band({ lanes, x, width }, { cause, restarted }, number, y) {
  const fates = lanes.map(({ roles, external }, lane) => {
    const hit = restarted.filter((role) => roles.has(role)).length;
    const text = hit === 0 ? "unaffected" : hit < roles.size ? `${hit} restarted` : "restarted";
    return !external && [
      svg("text", { class: hit > 0 ? "restarted" : "spared", x: x(lane), y: y + 51, "text-anchor": "middle" }, text),
      hit > 0 && svg("path", { class: "failed", d: `M${x(lane) - 6} ${y + 3}l12 12m0 -12l-12 12` }),
    ];
  });
  return svg(
    "g",
    { class: "recovery", id: `recovery-${number}` },
    svg("title", {}, cause),
    svg("rect", { class: "band", x: 4, y: y + 9, width: width - 8, height: BAND - 14, rx: 6 }),
    svg("path", { class: "line", d: `M4 ${y + 9}H${width - 4}` }),
    svg("text", { class: "name", x: 14, y: y + 31 }, fit(`Recovery ${number}: ${cause.split("\n")[0]}`, width - 40)),
    fates,
  );
}

/**
 * @param {Layout} layout
 * @param {number} y
 * @param {string} text
 */
const milestone = ({ width }, y, text) =>
  svg(
    "g",
    { class: "fold" },
    svg("rect", { x: 0, y: y + 6, width, height: ROW - 12 }),
    svg("text", { x: width / 2, y: y + ROW / 2 + 4, "text-anchor": "middle" }, text),
  );

/**
 * @param {Session} session
 * @param {number} availableWidth
 */
export function chart(session, availableWidth) {
  const lanes = lanesOf(session);
  const laneWidth = Math.min(WIDEST, Math.max(NARROWEST, Math.floor(availableWidth / lanes.length)));
  const width = laneWidth * lanes.length;
  /** @type {Layout} */
  const layout = { lanes, laneWidth, width, x: (lane) => laneWidth * (lane + 0.5) };
  let height = 0;
  const take = (/** @type {number} */ rowHeight) => (height += rowHeight) - rowHeight;
  const shapes = [milestone(layout, take(ROW), `started at ${new Date(session.started_ms).toISOString().slice(11, 19)} UTC`)];
  for (const row of rowsOf(session, lanes)) {
    if ("recovery" in row) {
      shapes.push(band(layout, session.recoveries[row.recovery], row.recovery + 1, take(BAND)));
    } else {
      const [step] = row.steps;
      const suffix = (row.steps.length > 1 ? ` ×${row.steps.length}` : "") + (step.attempts > 1 ? ` (try ${step.attempts})` : "");
      shapes.push(pill(layout, row.lane, take(ROW), outcome(step), step.name, suffix));
    }
  }
  const asked = new Map(session.questions.map(({ role, label }) => [lanes.findIndex(({ roles }) => roles.has(role)), label]));
  asked.forEach((label, lane) => shapes.push(pill(layout, lane, take(ROW), "asked", label, "?")));
  const took = session.finished_ms === null ? "" : ` after ${lasting(session.finished_ms - session.started_ms)}`;
  shapes.push(milestone(layout, take(ROW), session.status.replace("_", " ") + took));
  const label = `${count(session.steps.length, "step")} and ${count(session.recoveries.length, "recovery", "recoveries")}, also listed as text`;
  return html(
    "div",
    {},
    html("div", { class: "heads" }, lanes.map((lane) => head(lane, session))),
    svg(
      "svg",
      { width, height, viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": label },
      lanes.map((_, lane) => svg("line", { class: "life", x1: layout.x(lane), x2: layout.x(lane), y1: 0, y2: height - ROW / 2 })),
      shapes,
    ),
  );
}

/**
 * @param {Lane} lane
 * @param {Session} session
 */
function head({ name, roles, external }, { recoveries }) {
  const restarts = recoveries.filter(({ restarted }) => restarted.some((role) => roles.has(role))).length;
  const facts = [roles.size > 1 && `${roles.size} members`, external && "external", restarts > 0 && count(restarts, "restart")];
  return html("div", { class: "head", title: name }, html("b", {}, name), html("small", {}, facts.filter(Boolean).join(", ") || "\u00a0"));
}
