// Each recovery of a session: what failed, who went back and why, and who did not.

import { html } from "./elements.js";
import { count, lasting, list } from "./words.js";

const NEWEST = 20;

export function recoveries(all, show) {
  if (all.length === 0) return html("p", { class: "none" }, "No role has been restarted.");
  const newest = all.slice(-NEWEST).reverse();
  return [
    newest.map((recovery) => card(recovery, show)),
    all.length > NEWEST && html("p", { class: "none" }, `and ${all.length - NEWEST} before`),
  ];
}

function card(recovery, show) {
  const { number, failed, detected_ms, decided_ms, resumed_ms } = recovery;
  const title = `Recovery ${number}`;
  if (detected_ms === null) return html("article", {}, html("h3", {}, title), html("p", {}, "Its details were deleted."));
  const open = decided_ms === null ? "is being decided" : "is in progress";
  const state = resumed_ms === null ? open : `resumed after ${lasting(resumed_ms - detected_ms)}`;
  return html(
    "article",
    {},
    html(
      "h3",
      {},
      html("button", { type: "button", class: "plain", onclick: () => show(number), title: "Show it in the chart" }, title),
      html("small", {}, ` ${state}`),
    ),
    failed.map(({ role, cause, last_words }) => [
      html("p", { class: "cause" }, html("b", {}, role), ` ${cause}`),
      last_words && html("pre", {}, last_words.trimEnd()),
    ]),
    html("ul", {}, recovery.reasons.map((reason) => fate(recovery, reason))),
  );
}

function fate({ restarted, undone }, { role, to, because }) {
  const back = restarted.includes(role);
  const events = undone[role]?.events ?? 0;
  const place = to === null ? "restarted" : events > 0 ? `back to ${to}, ${count(events, "event")} undone` : `restarted at ${to}`;
  const what = back ? place : "unaffected";
  return html("li", { class: back ? "restarted" : "spared" }, html("b", {}, role), html("span", {}, what), html("small", {}, because));
}

/** What is new in a look, for those who do not see the chart. */
export function told(before, look) {
  const known = new Map(before?.recoveries_in_short.map((recovery) => [recovery.number, recovery]));
  const isNew = ({ number, resumed_ms }) => resumed_ms !== null && (known.get(number)?.resumed_ms ?? null) === null;
  const news = look.recoveries_in_short.filter(isNew);
  const said = news.map(({ number, failed, restarted, untouched }) => {
    const spared = untouched.length > 0 ? `${list(untouched)} continued` : "no role was unaffected";
    return `Recovery ${number}: ${list(failed.map(({ role }) => role))} failed, ${list(restarted)} restarted, ${spared}.`;
  });
  if (before && before.phase !== look.phase) said.push(`The session is ${look.phase}.`);
  return said.join(" ");
}
