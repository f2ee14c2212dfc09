// Explains rollbacks, and starts those that an operator asks for: rewinds and forks.

import { Problem, call, may } from "../calls.js";
import { html, sure } from "../elements.js";
import { count } from "../words.js";
import { fold, foldNames } from "./families.js";
import { appSessionUrl, button, withCode } from "./parts.js";

/** @typedef {import("./api.js").Rollback} Rollback */

/** @type {Record<string, string>} */
const STEP_FATES = {
  compensated: "is compensated",
  kept: "keeps its outcome",
  repeated: "runs again",
  uncompensated: "is NOT compensated, and may run again",
  unsettled: "is compensated if it succeeds",
  withdrawn: "is withdrawn, and its delivered value is lost",
  retried: "may have taken effect, and is retried under its idempotency key",
  supplied: "gets the supplied result, and does not run",
  undone: "is declared undone",
  emitted: "stays with the clients that have read it",
};
/** The fates of the effects that a rewind does not undo. */
const LASTING = ["uncompensated", "retried", "kept", "emitted"];

/** @type {Record<string, [heading: string, explanation: string]>} */
const ORPHAN_GROUPS = {
  uncompensated: ["Orphaned steps", "A rollback or a stop has left these steps behind. They may have taken effect, and were not undone."],
  unreceived: ["Unreceived results", "These calls succeeded after their callers had stopped waiting, and were not undone."],
  refused: ["Refused steps", "A stopped role asked for these steps outside ctx.cleanup, so they did not run."],
  failed: ["Failed cleanups", "These roles raised an error while they cleaned up."],
  changed: ["Changed requests", "A replay made these requests with other arguments. They got the recorded outcomes, and did not run again."],
};

/**
 * What becomes of the displaced steps, with equal ones counted.
 * @param {Rollback} rollback
 */
function stepFates({ steps }) {
  const lines = steps.map(({ role, name, fate }) => `${fate === "emitted" ? "An" : "Step"} ${name} of ${role} ${STEP_FATES[fate]}`);
  return [...new Set(lines)].map((line) => {
    const times = lines.filter((other) => other === line).length;
    return times > 1 ? `${line} (×${times}).` : `${line}.`;
  });
}

/** @param {Rollback["cuts"][number]} cut */
const distance = ({ from_position, to_position }) => `goes back ${count(from_position - to_position, "event")}`;

/**
 * Which roles a recovery has restarted, and how far and why they went back if it was a rollback.
 * @param {import("./api.js").Recovery} recovery
 * @param {Rollback | undefined} rollback
 */
export function fates({ restarted, unaffected }, rollback) {
  const cuts = rollback?.cuts ?? [];
  const item = (/** @type {string} */ kind, /** @type {string} */ name, /** @type {string} */ text, why = "") =>
    html("li", { class: kind }, html("b", {}, name), html("span", {}, text), why !== "" && html("small", {}, withCode(why)));
  const groups = fold(cuts, (cut) => cut.role, (cut) => [distance(cut), cut.reason]);
  const replayed = restarted.filter((role) => !cuts.some((cut) => cut.role === role));
  return html(
    "ul",
    {},
    groups.map(({ name, items: [cut] }) => item("restarted", name, distance(cut), cut.reason)),
    foldNames(replayed).map((name) => item("restarted", name, "restarted")),
    foldNames(unaffected).map((name) => item("spared", name, "unaffected")),
    rollback && stepFates(rollback).map((text) => html("li", {}, html("small", {}, text))),
  );
}

/**
 * The effects that the session's run does not account for.
 * @param {import("./api.js").Session} session
 */
export function orphans({ orphaned_steps }) {
  if (orphaned_steps.length === 0) return undefined;
  /** @type {(step: {fate: string}) => string} */
  const groupOf = ({ fate }) => (fate in ORPHAN_GROUPS ? fate : "uncompensated");
  const groups = Object.entries(ORPHAN_GROUPS).flatMap(([fate, [heading, explanation]]) => {
    const isExplained = fate === "changed" || fate === "failed";
    const items = orphaned_steps.filter((step) => groupOf(step) === fate).map((step) => {
      const call = html("code", {}, isExplained ? step.name : step.name + step.arguments);
      const key = step.key !== "" && html("small", {}, `(${step.key})`);
      return html("li", { class: "failure" }, call, ` of ${step.role} `, key, isExplained && `: ${step.arguments}`);
    });
    return items.length === 0 ? [] : [html("h2", {}, heading), html("p", {}, explanation), html("ul", {}, items)];
  });
  return html("section", { id: "orphans" }, groups);
}

/**
 * The lines of a rewind's plan, with the effects that stay at the end.
 * @param {Rollback} plan
 */
function rewindPlan(plan) {
  const fatesOf = (/** @type {boolean} */ stays) => stepFates({ ...plan, steps: plan.steps.filter(({ fate }) => LASTING.includes(fate) === stays) });
  const lasting = fatesOf(true);
  return [...fatesOf(false), ...(lasting.length > 0 ? ["", "These effects stay, and may happen twice:", ...lasting] : [])];
}

/**
 * Returns JSON text, or nothing if the user declines.
 * @param {import("./api.js").Entry} entry
 */
async function askForResult({ name, result }) {
  const field = html("textarea", { id: "supplied", rows: 5, spellcheck: "false" });
  const answer = sure(html("label", {}, `The result of step ${name}, as JSON:`, field), "Show the plan");
  // The dialog may reuse the element of an earlier question.
  const shown = /** @type {HTMLTextAreaElement} */ (document.getElementById("supplied"));
  // The preview of an object is in the notation of the worker's language.
  shown.value = result && isJson(result) ? result : "";
  shown.placeholder = result ? `It was ${result}. An object is written as {"field": value}.` : "";
  if (!(await answer)) return undefined;
  if (!isJson(shown.value)) throw new Problem(400, 'the result is not JSON. A string needs quotes, as in "yes".');
  return shown.value;
}

/** @param {string} text */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Each button shows the plan of a dry run, and asks before it is carried out.
 * @param {import("./api.js").Session} session
 * @param {import("./api.js").Entry} entry
 * @param {import("./notice.js").Perform} perform
 */
export function rewindButtons({ id, finished_ms }, entry, perform) {
  const { role, name, key, compensation, undone_ms, refuses_rewind, refuses_result, refuses_fork } = entry;
  if (!key || compensation || undone_ms !== undefined || !may("operate")) return undefined;
  /** @type {(verb: string, keys: object, result?: string) => Promise<{id: string, plan: Rollback}>} */
  const post = async (verb, keys, result) => {
    const fields = JSON.stringify({ role, step: key, ...keys });
    // The text is not parsed, so that large numbers keep their digits.
    const body = result === undefined ? fields : `${fields.slice(0, -1)},"result":${result}}`;
    return (await call(["v1", "sessions", id, verb], { method: "POST", body })).json();
  };
  /** @type {(question: string, plan: Rollback, fates: string[], act: string) => Promise<boolean>} */
  const confirm = (question, { cuts, unaffected }, fates, act) => {
    const spared = unaffected.length > 0 ? [`Not affected: ${foldNames(unaffected).join(", ")}.`] : [];
    return sure([question, ...cuts.map((cut) => `${cut.role} ${distance(cut)}.`), ...spared, ...fates].join("\n"), act);
  };
  const rewind = async () => {
    const { plan } = await post("rewind", { dry_run: true });
    if (!(await confirm(`Rewind ${id} to before step ${name}?`, plan, rewindPlan(plan), "Rewind the session"))) return "";
    await post("rewind", {});
    return "Rewind requested.";
  };
  const repair = async () => {
    const result = await askForResult(entry);
    if (result === undefined) return "";
    const { plan } = await post("rewind", { dry_run: true }, result);
    const lasting = plan.steps.filter(({ fate }) => LASTING.includes(fate)).map((step) => `${step.role}:${step.key || step.name}`);
    const act = lasting.length > 0 ? "Accept these effects and set the result" : "Set the result";
    if (!(await confirm(`Give step ${name} of ${id} this result?\n${result}\n`, plan, rewindPlan(plan), act))) return "";
    await post("rewind", { confirm: lasting }, result);
    return "Result supplied.";
  };
  const fork = async () => {
    const { id: target, plan } = await post("fork", { dry_run: true });
    if (!(await confirm(`Fork ${id} as ${target}, from before step ${name}?`, plan, stepFates(plan), "Fork the session"))) return "";
    await post("fork", { id: target });
    location.hash = appSessionUrl(target);
    return "Fork requested.";
  };
  const mayRewind = finished_ms === null && !refuses_rewind;
  const actions = { ...(mayRewind && { Rewind: rewind }), ...(mayRewind && !refuses_result && { "Set result": repair }), ...(!refuses_fork && { Fork: fork }) };
  return Object.entries(actions).map(([label, action]) => button(label, () => perform(action)));
}
