// Draws a sequence: a line for each role, time going down, and recovery lines across.

import { svg } from "./elements.js";
import { lasting } from "./words.js";

const ROW = 24;
const BAND = 58;
const FOLD = 26;
const TOP = 10;
// Of a letter of a label, on average.
const LETTER = 6.3;

/** The height of every row that something is in, and of the folds between them. */
function layout(sequence, underWay) {
  const bands = new Set(sequence.recoveries.map(({ row }) => row));
  const drawn = [...sequence.messages, ...sequence.gaps, ...sequence.recoveries, ...underWay];
  const rows = [...new Set(drawn.flatMap(({ row, end }) => [row, end ?? row]))].sort((one, other) => one - other);
  const tops = new Map();
  const folds = [];
  let y = TOP;
  rows.forEach((row, at) => {
    const before = at === 0 ? -1 : rows[at - 1];
    if (row > before + 1) {
      folds.push({ y, rows: row - before - 1 });
      y += FOLD;
    }
    tops.set(row, y);
    y += bands.has(row) ? BAND : ROW;
  });
  return { tops, folds, height: y + TOP };
}

const middle = (tops, row) => tops.get(row) + ROW * 0.68;

function arrow(message, { x, tops, names }) {
  const { from, to, label, row, end, undone, again } = message;
  const flies = end === undefined;
  const [x1, x2] = [x(from), x(to)];
  const [y1, y2] = [middle(tops, row), middle(tops, flies ? row : end)];
  const side = Math.sign(x2 - x1);
  const stop = flies ? x1 + (x2 - x1) * 0.72 : x2 - side * 1;
  const slope = (Math.atan2(y2 - y1, x2 - x1) * 180) / Math.PI;
  const room = Math.floor((Math.abs(x2 - x1) - 22) / LETTER);
  const text = label.length > room ? `${label.slice(0, Math.max(1, room - 1))}…` : label;
  const kind = ["message", undone && "undone", flies && "flies", again && "again"].filter(Boolean).join(" ");
  const said = undone ? ", undone" : flies ? ", in flight" : "";
  return svg(
    "g",
    { class: kind },
    svg("title", {}, `${label} from ${names[from]} to ${names[to]}${said}`),
    svg("line", { x1, y1, x2: stop, y2 }),
    svg("path", { d: "M0 0l-7 -3.5v7z", transform: `translate(${stop} ${y2}) rotate(${slope})` }),
    svg("text", { x: x1 + side * 12, y: y1 - 5, "text-anchor": side > 0 ? "start" : "end" }, text),
  );
}

function gap({ lane, count, row, undone }, { x, tops }) {
  const y = middle(tops, row);
  return svg(
    "g",
    { class: undone ? "gap undone" : "gap" },
    svg("title", {}, `${count} events that were not recorded${undone ? ", undone" : ""}`),
    svg("rect", { x: x(lane) - 20, y: y - 10, width: 40, height: 15, rx: 7.5 }),
    svg("text", { x: x(lane), y: y + 1.5, "text-anchor": "middle" }, `+${count}`),
  );
}

/** The line through the places, with what lies between it and the recovery. */
function recovery({ recovery: it, line, row }, { x, tops, width }) {
  const top = tops.get(row);
  const ys = line.map((place) => {
    // Whoever loses nothing stands where the others do.
    if (place.spared || place.undone === 0) return top + 5;
    // Its last event may be older than what is drawn.
    return tops.has(place.row) ? tops.get(place.row) + ROW * 0.95 : 3;
  });
  const edge = x(0) * 0.6;
  const points = ys.map((y, at) => [x(at), y]);
  const path = [[x(0) - edge, ys[0]], ...points, [x(points.length - 1) + edge, ys.at(-1)]];
  const curve = path.slice(1).map(([to, y], at) => {
    const [from, before] = path[at];
    const half = (from + to) / 2;
    return `C${half} ${before} ${half} ${y} ${to} ${y}`;
  });
  const failed = new Set(it.failed.map(({ role }) => role));
  const took = it.resumed_ms === null ? "…" : `, all resumed after ${lasting(it.resumed_ms - it.detected_ms)}`;
  return svg(
    "g",
    { class: "recovery", id: `recovery-${it.number}` },
    line.map((place, at) => place.undone > 0 && lost(x(at), ys[at], top + 5)),
    svg("rect", { class: "band", x: 4, y: top + 5, width: width - 8, height: BAND - 10, rx: 6 }),
    svg("path", { class: "line", d: `M${path[0].join(" ")}${curve.join("")}` }),
    svg("text", { class: "name", x: 14, y: top + 22 }, `Recovery ${it.number}: ${[...failed].join(", ")} failed${took}`),
    line.map((place, at) => fate(place, x(at), top + 42)),
  );
}

const lost = (x, y, end) => svg("rect", { class: "lost", x: x - 7, y, width: 14, height: Math.max(0, end - y) });

function fate(place, x, y) {
  const text = place.spared ? "unaffected" : place.undone === 0 ? "restarted" : `back to ${place.position}`;
  return svg("text", { class: place.spared ? "spared" : "restarted", x, y, "text-anchor": "middle" }, text);
}

/** The whole picture, so wide that each role has `lane`; empty if it is the one that was `drawn` before. */
export function chart(sequence, lane, drawn) {
  const state = `${lane} ${sequence.state}`;
  if (state === drawn) return svg("svg", { "data-state": state });
  const names = [...sequence.lanes.keys()];
  const underWay = sequence.underWay();
  const { tops, folds, height } = layout(sequence, underWay);
  const width = lane * names.length;
  const place = { x: (at) => lane * (at + 0.5), tops, names, width };
  const failures = sequence.recoveries.flatMap(({ recovery: it, row }) =>
    it.failed.map(({ role }) => cross(place.x(names.indexOf(role)), tops.get(row) + 5)),
  );
  return svg(
    "svg",
    { "data-state": state, width, height, viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": spoken(sequence) },
    names.map((_, at) => svg("line", { class: "life", x1: place.x(at), x2: place.x(at), y1: 0, y2: height })),
    folds.map(({ y, rows }) => fold(y, rows, width)),
    sequence.messages.map((message) => arrow(message, place)),
    underWay.map((message) => arrow(message, place)),
    sequence.gaps.map((it) => gap(it, place)),
    sequence.recoveries.map((it) => recovery(it, place)),
    failures,
  );
}

const cross = (x, y) => svg("path", { class: "failed", d: `M${x - 6} ${y - 6}l12 12m0 -12l-12 12` });

function fold(y, rows, width) {
  return svg(
    "g",
    { class: "fold" },
    svg("rect", { x: 0, y: y + 4, width, height: FOLD - 8 }),
    svg("text", { x: width / 2, y: y + FOLD / 2 + 4, "text-anchor": "middle" }, `${rows} rows are not kept`),
  );
}

function spoken({ messages, recoveries }) {
  const last = messages.filter((message) => !message.undone).length;
  return `The last ${last} messages between the roles, and ${recoveries.length} recoveries, which are listed below.`;
}
