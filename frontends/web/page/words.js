// Times, counts and phases, in words.

import { html } from "./elements.js";

export const count = (number, one, many = `${one}s`) => `${number} ${number === 1 ? one : many}`;

export function lasting(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60_000) return `${(ms / 1000).toFixed(1)} s`;
  const minutes = Math.floor(ms / 60_000);
  if (minutes < 60) return `${minutes} min ${Math.floor(ms / 1000) % 60} s`;
  return minutes < 1440 ? `${Math.floor(minutes / 60)} h ${minutes % 60} min` : count(Math.round(minutes / 1440), "day");
}

export function ago(at_ms) {
  const seconds = Math.max(0, Math.floor((Date.now() - at_ms) / 1000));
  return `${seconds < 60 ? `${seconds} s` : lasting(seconds * 1000)} ago`;
}

/** A table, or a sentence where there is nothing to list. */
export function table(headings, rows, none) {
  if (rows.length === 0) return html("p", { class: "none" }, none);
  const cell = (content, at) => html(at === 0 ? "th" : "td", at === 0 ? { scope: "row" } : {}, content);
  return html(
    "div",
    { class: "wide" },
    html(
      "table",
      {},
      html("thead", {}, html("tr", {}, headings.map((heading) => html("th", { scope: "col" }, heading)))),
      html("tbody", {}, rows.map((row) => html("tr", {}, row.map(cell)))),
    ),
  );
}
