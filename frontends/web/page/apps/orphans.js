// The effects that a session's run does not account for, and how operators have resolved them.

import { call, may } from "../calls.js";
import { html, sure } from "../elements.js";
import { button, date } from "./parts.js";

/** @typedef {import("./api.js").Orphan} Orphan */

/** @type {Record<string, [heading: string, explanation: string]>} */
const ORPHAN_GROUPS = {
  uncompensated: ["Orphaned steps", "A rollback or a stop has left these steps behind. They may have taken effect, and were not undone."],
  unreceived: ["Unreceived results", "These calls succeeded without a caller or beside a cancelled call, and were not undone. Check whether the code used them."],
  refused: ["Refused steps", "A stopped role asked for these steps outside ctx.cleanup, so they did not run."],
  failed: ["Failed cleanups", "These roles raised an error while they cleaned up."],
  changed: ["Changed requests", "A replay made these requests with other arguments. They got the recorded outcomes, and did not run again."],
  unclear: ["Unclear failures", "These steps failed with errors that show neither a refusal nor a lost reply. They may have taken effect, and were neither repeated nor undone."],
};

/**
 * Asks a question with a field for the reason. Returns that, or nothing if the user declines.
 * @param {import("../elements.js").Child} question
 * @param {string} act
 */
export async function askForReason(question, act, label = "Reason") {
  const answer = sure(html("span", {}, question, html("label", {}, label, html("input", { id: "why", autocomplete: "off" }))), act);
  // The dialog may reuse the elements of an earlier question.
  const fields = [...document.querySelectorAll("#asked input")].map((it) => /** @type {HTMLInputElement} */ (it));
  for (const field of fields) [field.value, field.checked] = ["", false];
  return (await answer) ? fields.at(-1)?.value : undefined;
}

/** @param {Orphan} step */
function describe({ role, key, name, arguments: text, fate, count = 1 }) {
  const isExplained = fate === "changed" || fate === "failed";
  return [html("code", {}, isExplained ? name : name + text), ` of ${role} `, key !== "" && html("small", {}, `(${key})`), isExplained && `: ${text}`,
    count > 1 && `, and ${count - 1} more of this name`];
}

/**
 * @param {import("./api.js").Session} session
 * @param {import("./notice.js").Perform} perform
 */
export function orphans({ id, orphaned_steps, resolved_steps }, perform) {
  if (orphaned_steps.length + resolved_steps.length === 0) return undefined;
  const resolve = async (/** @type {Orphan} */ { role, key, name }) => {
    const reason = await askForReason(`Mark ${name} of ${role} as handled?`, "Resolve the step", "What you have done");
    if (reason === undefined) return "";
    await call(["v1", "sessions", id, "resolve"], { method: "POST", body: JSON.stringify({ step: `${role}:${key || name}`, reason }) });
    return "Resolved.";
  };
  /** @type {(step: Orphan) => string} */
  const groupOf = ({ fate }) => (fate in ORPHAN_GROUPS ? fate : "uncompensated");
  const groups = Object.entries(ORPHAN_GROUPS).flatMap(([fate, [heading, explanation]]) => {
    const items = orphaned_steps
      .filter((step) => groupOf(step) === fate)
      .map((step) => html("li", { class: "failure" }, describe(step), may("operate") && button("Resolve", () => perform(() => resolve(step)))));
    return items.length === 0 ? [] : [html("h2", {}, heading), html("p", {}, explanation), html("ul", {}, items)];
  });
  const resolved = resolved_steps.map(({ step, time_ms, who, reason }) =>
    html("li", {}, describe(step), `, by ${who.replaceAll("`", "")} on ${date(time_ms)} UTC: ${reason}`));
  return html("section", { id: "orphans" }, groups, resolved.length > 0 && [html("h2", {}, "Resolved steps"), html("ul", {}, resolved)]);
}
