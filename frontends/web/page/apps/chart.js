// The recovery chart of an app session: a lane for each role, with steps, messages and recoveries in the order of time.

import { html, svg } from "../elements.js";
import { count, lasting } from "../words.js";
import { member } from "./families.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./api.js").Entry} Entry
 * @typedef {{entry: Entry, count: number, lane: number, to: number[], key: string, y: number}} Row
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
/** The newest rows that are drawn. */
const DRAWN = 300;
/** The members of a family interleave, so an entry in their lane may join an equal one so many rows back. */
const FAMILY_LOOKBACK = 6;

/**
 * One lane for each family, and one for each member that recently failed or restarted on its own.
 * @param {Session} session
 * @param {Entry[]} entries
 * @returns {Lane[]}
 */
function lanesOf({ roles, recoveries }, entries) {
  const failed = entries.filter(({ attempts }) => attempts?.some(({ error }) => error !== null)).map(({ role = "" }) => role);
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
 * Equal entries that follow each other in a lane share a row, until the next recovery.
 * @param {Entry[]} entries
 * @param {Lane[]} lanes
 */
function rowsOf(entries, lanes) {
  const laneOf = (role = "") => lanes.findIndex(({ roles }) => roles.has(role));
  /** @type {Row[]} */
  const rows = [];
  let sinceRecovery = 0;
  for (const entry of entries) {
    const [lane, to] = [laneOf(entry.role), [...new Set(entry.to?.map((role) => laneOf(role)))]];
    const key = JSON.stringify([entry.kind, lane, to, entry.name, entry.outcome, attemptOf(entry), entry.undone_ms]);
    const own = [lane, ...to];
    const recent = rows.slice(Math.max(sinceRecovery, rows.length - FAMILY_LOOKBACK));
    const neighbours = recent.filter((row) => [row.lane, ...row.to].some((it) => own.includes(it)));
    const isFamily = own.some((it) => lanes[it]?.roles.size > 1);
    const equal = neighbours.slice(isFamily ? 0 : -1).find((row) => row.key === key);
    if (equal) equal.count += 1;
    else rows.push({ entry, count: 1, lane, to, key, y: 0 });
    if (entry.kind === "recovery") sinceRecovery = rows.length;
  }
  return rows;
}

/** @param {Entry} entry */
const attemptOf = ({ attempts }) => attempts?.at(-1)?.number ?? 1;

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
 * @param {Row} row
 */
function arrows({ x, laneWidth }, { entry, count, lane, to, y }) {
  const [label, level] = [`${entry.name}${count > 1 ? ` ×${count}` : ""}`, y + ROW * 0.7];
  const side = (/** @type {number} */ other) => Math.sign(other - lane) || 1;
  // A message between members of one family stays beside their lane.
  const end = (/** @type {number} */ other) => (other === lane ? x(lane) + laneWidth * 0.4 : x(other) - side(other));
  const text = fit(label, Math.abs(end(to[0]) - x(lane)) - 20);
  return svg(
    "g",
    { class: entry.undone_ms === undefined ? "message" : "message undone" },
    svg("title", {}, `${label} from ${entry.role}${entry.payload ? `: ${entry.payload}` : ""}`),
    to.map((other) => [
      svg("line", { x1: x(lane), y1: level, x2: end(other), y2: level }),
      svg("path", { d: `M${end(other)} ${level}l${-7 * side(other)} -3.5v7z` }),
    ]),
    svg("text", { x: x(lane) + side(to[0]) * 12, y: level - 5, "text-anchor": side(to[0]) > 0 ? "start" : "end" }, text),
  );
}

/**
 * @param {Layout} layout
 * @param {Row} row
 */
function event(layout, { entry, count, lane, y }) {
  const { kind, name = "", outcome, undone_ms } = entry;
  const suffix = (count > 1 ? ` ×${count}` : "") + (attemptOf(entry) > 1 ? ` (try ${attemptOf(entry)})` : "");
  const style = `${kind === "step" || kind === "child" ? outcome : "event"}${undone_ms === undefined ? "" : " undone"}`;
  return pill(layout, lane, y, style, kind === "step" || kind === "timer" ? name : `${kind} ${name}`, suffix);
}

/**
 * The recovery line: in each lane, it passes above the first row that the recovery undid.
 * @param {Layout} layout
 * @param {Row[]} undone
 * @param {number} y Where it passes a lane that lost nothing.
 * @param {boolean[]} isRestarted By lane. An external role counts, because it receives each message at once.
 */
function recoveryLine({ lanes, x, laneWidth, width }, undone, y, isRestarted) {
  const first = (/** @type {number} */ lane) => undone.find((row) => row.lane === lane || (isRestarted[lane] && row.to.includes(lane)));
  const ys = lanes.map((_, lane) => first(lane)?.y ?? y);
  const bend = laneWidth * 0.1;
  const turns = ys.slice(1).map((next, lane) => {
    const border = x(lane) + laneWidth / 2;
    return `H${border - bend}C${border + bend} ${ys[lane]} ${border - bend} ${next} ${border + bend} ${next}`;
  });
  return [
    ys.map((top, lane) => top < y && svg("rect", { class: "lost", x: x(lane) - 7, y: top, width: 14, height: y - top })),
    svg("path", { class: "line", d: `M4 ${ys[0]}${turns.join("")}H${width - 4}` }),
  ];
}

/**
 * @param {Layout} layout
 * @param {Row} row
 * @param {number} number
 * @param {Row[]} undone
 * @param {number} first The number of the first drawn recovery with the same cause.
 */
function band(layout, { entry, y }, number, undone, first) {
  const [{ lanes, x, width }, cause, restarted] = [layout, entry.error ?? "", entry.restarted ?? []];
  const isRestarted = lanes.map(({ roles, external }) => external || restarted.some((role) => roles.has(role)));
  const fates = lanes.map(({ roles, external }, lane) => {
    const hit = restarted.filter((role) => roles.has(role)).length;
    const first = undone.find((row) => row.lane === lane || row.to.includes(lane));
    const fate = first ? "rolled back" : "restarted";
    const isDependant = first !== undefined && first.lane !== lane;
    const text = hit === 0 ? "unaffected" : hit < roles.size ? `${hit} ${fate}` : fate;
    return !external && [
      svg("text", { class: hit > 0 ? "restarted" : "spared", x: x(lane), y: y + 51, "text-anchor": "middle" }, text),
      hit > 0 && !isDependant && svg("path", { class: "failed", d: `M${x(lane) - 6} ${y + 3}l12 12m0 -12l-12 12` }),
    ];
  });
  return svg(
    "g",
    { class: "recovery", id: `recovery-${number}` },
    svg("title", {}, cause),
    svg("rect", { class: "band", x: 4, y: y + 9, width: width - 8, height: BAND - 14, rx: 6 }),
    recoveryLine(layout, undone, y + 9, isRestarted),
    svg("text", { class: "name", x: 14, y: y + 31 }, fit(`Recovery ${number}: ${first < number ? `same as ${first}` : cause.split("\n")[0]}`, width - 40)),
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
 * @param {Entry[]} entries
 * @param {number} availableWidth
 */
export function chart(session, entries, availableWidth) {
  const lanes = lanesOf(session, entries);
  const laneWidth = Math.min(WIDEST, Math.max(NARROWEST, Math.floor(availableWidth / lanes.length)));
  const width = laneWidth * lanes.length;
  /** @type {Layout} */
  const layout = { lanes, laneWidth, width, x: (lane) => laneWidth * (lane + 0.5) };
  let height = 0;
  const take = (/** @type {number} */ rowHeight) => (height += rowHeight) - rowHeight;
  const shapes = [milestone(layout, take(ROW), `started at ${new Date(session.started_ms).toISOString().slice(11, 19)} UTC`)];
  const all = rowsOf(entries, lanes);
  const [rows, recoveries] = [all.slice(-DRAWN), all.filter(({ entry }) => entry.kind === "recovery")];
  if (rows.length < all.length) shapes.push(milestone(layout, take(ROW), `${count(all.length - rows.length, "row")} not drawn`));
  const firstLike = (/** @type {Row} */ row) => recoveries.findIndex((other) => other.entry.error === row.entry.error && rows.includes(other)) + 1;
  for (const row of rows) {
    const number = recoveries.indexOf(row) + 1;
    row.y = take(number > 0 ? BAND : ROW);
    if (number > 0) shapes.push(band(layout, row, number, rows.filter(({ entry }) => entry.undone_ms === row.entry.time_ms), firstLike(row)));
    else shapes.push(row.entry.kind === "message" ? arrows(layout, row) : event(layout, row));
  }
  const asked = new Map(session.questions.map(({ role, label }) => [lanes.findIndex(({ roles }) => roles.has(role)), label]));
  asked.forEach((label, lane) => shapes.push(pill(layout, lane, take(ROW), "asked", label, "?")));
  const took = session.finished_ms === null ? "" : ` after ${lasting(session.finished_ms - session.started_ms)}`;
  shapes.push(milestone(layout, take(ROW), session.status.replace("_", " ") + took));
  const label = `${count(entries.length - recoveries.length, "event")} and ${count(session.recoveries.length, "recovery", "recoveries")}, also listed as text`;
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
