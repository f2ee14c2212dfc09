// The state machine of each role, marked with where the role is and what it may do next.

import { html, svg } from "../elements.js";
import { foldNames } from "./families.js";
import { note } from "./parts.js";

/**
 * @typedef {import("./api.js").Graph} Graph
 */

const ROW = 24;
/** The position of the states. Edges that skip a state bend to the left of them. */
const LEFT = 56;
/** The average width of a character. */
const LETTER = 7;
/** Families whose members all differ would fill the page. */
const SHOWN = 12;

/** @param {Graph[]} graphs */
export const protocolGraphs = (graphs) => [
  html("div", { class: "graphs" }, graphs.slice(0, SHOWN).map(card)),
  graphs.length > SHOWN && note(`${graphs.length - SHOWN} more are in the HTTP API.`),
];

/** @param {Graph} graph */
function card(graph) {
  const places = graph.places.slice(0, SHOWN).map(({ roles, next }) =>
    html("p", {}, html("b", {}, foldNames(roles).join(", ")), next.length > 0 ? ` may ${next.join(", or ")}` : " has no more messages"),
  );
  return html("article", {}, places, graph.edges.length > 0 && html("div", { class: "wide" }, picture(graph)));
}

/**
 * States from top to bottom. Below each are its edges, with a row for each of their messages.
 * @param {Graph} graph
 */
function picture({ role, edges, places }) {
  const states = Array.from({ length: Math.max(...edges.flatMap(({ from, to }) => [from, to])) + 1 }, (_, state) => state);
  const leaving = states.map((state) => edges.filter(({ from }) => from === state));
  const lines = (/** @type {Graph["edges"]} */ some) =>
    some.flatMap(({ text, parallel }) => (parallel.length > 0 ? ["in parallel:", ...parallel] : [text]));
  const y = (/** @type {number} */ state) => ROW * (0.6 + state + lines(edges.filter(({ from }) => from < state)).length);
  const here = (/** @type {number} */ state) => foldNames(places.filter((it) => it.state === state).flatMap((it) => it.roles)).join(", ");
  const arrows = states.flatMap((from) =>
    leaving[from].map((edge, at) => {
      const { to } = edge;
      const [start, row, end] = [y(from), y(from) + ROW * (lines(leaving[from].slice(0, at)).length + 1), y(to)];
      const bend = LEFT - Math.min(50, 22 + 6 * Math.abs(to - from));
      const isStraight = to === from + 1 && at === leaving[from].length - 1;
      const x = isStraight ? LEFT : LEFT - 12;
      const path = isStraight ? `M${LEFT} ${start}V${end - 8}` : `M${LEFT} ${start}V${row}H${x}C${bend} ${row} ${bend} ${end} ${x} ${end}`;
      const head = isStraight ? `M${LEFT} ${end - 7}l-4 -7h8z` : `M${LEFT - 7} ${end}l-7 -4v8z`;
      return svg(
        "g",
        { class: here(from) ? "edge next" : "edge" },
        svg("path", { class: "way", d: path }),
        svg("path", { d: head }),
        lines([edge]).map((text, line) => svg("text", { x: LEFT + 14, y: row + 4 + ROW * line }, text)),
      );
    }),
  );
  const marks = states.map((state) =>
    svg(
      "g",
      { class: here(state) ? "state here" : "state" },
      svg("circle", { cx: LEFT, cy: y(state), r: 6 }),
      svg("text", { x: LEFT + 14, y: y(state) + 4 }, [leaving[state].length === 0 && "end", here(state)].filter(Boolean).join(": ")),
    ),
  );
  const longest = Math.max(...lines(edges).map((text) => text.length), ...states.map((state) => here(state).length + 5));
  const [width, height] = [LEFT + 20 + LETTER * longest, ROW * (states.length + lines(edges).length + 0.2)];
  return svg("svg", { width, height, viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": `The protocol of ${role}` }, arrows, marks);
}
