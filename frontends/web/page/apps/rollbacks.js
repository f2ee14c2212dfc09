// Explains rollbacks, and starts those that an operator asks for: repairs, rewinds and forks.

import { Problem, call, may } from "../calls.js";
import { html, sure } from "../elements.js";
import { count } from "../words.js";
import { askForReason } from "./orphans.js";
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
  answered: "counts again",
  undecided: "is either kept or asked for again",
  unchanged: "keeps its outcome, and does not run again",
  reversible: "is kept for the same call, and otherwise compensated",
  irreversible: "is kept for the same call; otherwise the session pauses",
};
/** @type {Record<string, string>} */
const REPAIR_FATES = { ...STEP_FATES, kept: "keeps its outcome if nothing before it changes, and otherwise runs again", uncompensated: "cannot be undone, so the session first pauses" };
/** The fates of the effects that a rewind does not undo. */
const LASTING = ["uncompensated", "retried", "kept", "emitted"];

/**
 * What becomes of the displaced steps, with equal ones counted.
 * @param {Rollback} rollback
 */
function stepFates({ steps, origin }) {
  const texts = origin === "repair" ? REPAIR_FATES : STEP_FATES;
  const lines = steps.map(({ role, name, fate }) => `${fate === "emitted" ? "An" : "Step"} ${name} of ${role} ${texts[fate] ?? `is ${fate}`}`);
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
 * @param {string} question
 * @param {Rollback} plan
 * @param {string[]} fates
 */
function describePlan(question, { cuts, unaffected }, fates) {
  const spared = unaffected.length > 0 ? [`Not affected: ${foldNames(unaffected).join(", ")}.`] : [];
  const lines = [...cuts.map((cut) => `${cut.role} ${distance(cut)}.`), ...spared, ...fates];
  const items = lines.map((line) => html("li", {}, line));
  return html("span", {}, html("b", {}, question), html("ul", {}, items));
}

/**
 * Returns JSON text, or nothing if the user declines.
 * @param {import("./api.js").Entry} entry
 * @param {string} [mistake] What the user has just entered.
 * @returns {Promise<string | undefined>}
 */
async function askForResult(entry, mistake) {
  const { name, result } = entry;
  const complaint = mistake !== undefined && 'That is not JSON. A string needs quotes, as in "yes".\n';
  const field = html("textarea", { id: "supplied", rows: 5, spellcheck: "false" });
  const answer = sure(html("span", {}, complaint, html("label", {}, `The result of step ${name}, as JSON:`, field)), "Show the plan");
  // The dialog may reuse the element of an earlier question.
  const shown = /** @type {HTMLTextAreaElement} */ (document.getElementById("supplied"));
  // The preview of an object is in the notation of the worker's language.
  shown.value = mistake ?? (result && isJson(result) ? result : "");
  shown.placeholder = result ? `It was ${result}. An object is written as {"field": value}.` : "";
  if (!(await answer)) return undefined;
  return isJson(shown.value) ? shown.value : askForResult(entry, shown.value);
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

/** @type {(at: number, subject: string) => HTMLElement} */
const keepBox = (at, subject) => html("label", {}, html("input", { type: "checkbox", id: `keep-${at}` }), ` ${subject} still counts. Otherwise it is asked for again.`);
/** @type {(at: number, subject: string) => HTMLElement} */
const confirmBox = (at, subject) => html("label", {}, html("input", { type: "checkbox", id: `confirm-${at}` }), ` ${subject} stays in effect, and may happen twice.`);
const isChecked = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (document.getElementById(id)).checked;

/**
 * Divides the answers by their check boxes.
 * @param {string[]} names
 */
function chosenAnswers(names) {
  const keep = names.filter((_, at) => isChecked(`keep-${at}`));
  return { keep, ask_again: names.filter((name) => !keep.includes(name)) };
}

/** @type {(names: string[]) => string[]} */
const confirmed = (names) => names.filter((_, at) => isChecked(`confirm-${at}`));

/**
 * The answers of a plan that need a decision: their names in a request, and a check box for each.
 * @param {Rollback} plan
 */
function undecidedAnswers({ steps }) {
  const undecided = steps.filter(({ fate }) => fate === "undecided");
  const hasNamesake = (/** @type {Rollback["steps"][number]} */ own) => undecided.some((it) => it !== own && it.role === own.role && it.name === own.name);
  return {
    answers: undecided.map((it) => `${it.role}:${(hasNamesake(it) && it.key) || it.name}`),
    choices: undecided.map((it, at) => keepBox(at, `The answer ${it.role}:${it.name}${it.arguments && ` (${it.arguments})`}`)),
  };
}

/**
 * Resumes a session. If it needs decisions about effects, answers or URLs, asks for each flag that the refusal offers.
 * @param {string} id
 */
export async function resume(id) {
  const path = ["v1", "sessions", id, "resume"];
  try {
    await call(path, { method: "POST" });
  } catch (problem) {
    const [cause, hint = ""] = problem instanceof Problem && problem.status === 400 ? problem.message.split("\nhint: ") : [];
    const names = [...new Set([...hint.matchAll(/`--keep (.+?)` if /g)].map(([, name]) => name))];
    const effects = [...hint.matchAll(/--confirm (?:'([^']*)'|([^\s`]+))/g)].map(([, quoted, word]) => quoted ?? word);
    const untaken = [...hint.matchAll(/`--undo (?:'([^']*)'|([^\s`]+))/g)].map(([, quoted, word]) => quoted ?? word);
    if (names.length + effects.length + untaken.length === 0) throw problem;
    const doubt = `${cause.replace(`session \`${id}\` was not resumed: `, "").replace(/^./, (first) => first.toUpperCase())}.`;
    const repeats = effects.map((name, at) => confirmBox(at, name));
    const choices = names.map((name, at) => keepBox(at, name === "callback" ? "An answer through the old URL" : `The answer ${name}`));
    const undoings = untaken.map((name, at) => html("label", {}, html("input", { type: "checkbox", id: `undo-${at}` }), ` Compensate ${name}. Otherwise it is kept.`));
    const reason = await askForReason([html("b", {}, `Resume ${id}?\n`), withCode(doubt), repeats, choices, undoings], "Resume the session");
    if (reason === undefined) return "";
    const undo = untaken.filter((_, at) => isChecked(`undo-${at}`));
    const chosen = untaken.length > 0 ? { undo, keep: untaken.filter((name) => !undo.includes(name)) } : chosenAnswers(names);
    await call(path, { method: "POST", body: JSON.stringify({ reason, confirm: confirmed(effects), ...chosen }) });
  }
  return "Resume requested.";
}

/**
 * Each button shows the plan of a dry run, and asks before it is carried out.
 * @param {import("./api.js").Session} session
 * @param {import("./api.js").Entry} entry
 * @param {import("./notice.js").Perform} perform
 */
export function rewindButtons({ id, finished_ms }, entry, perform) {
  const { role, name, compensation, undone_ms, refuses_rewind, refuses_result, refuses_fork } = entry;
  const isChild = entry.kind === "child";
  const key = isChild && finished_ms === null ? entry.session : entry.key;
  if (!key || compensation || undone_ms !== undefined || !may("operate")) return undefined;
  /** @type {(verb: string, keys: object, result?: string) => Promise<{id: string, plan: Rollback}>} */
  const post = async (verb, keys, result) => {
    const fields = JSON.stringify({ role, step: key, ...keys });
    // The text is not parsed, so that large numbers keep their digits.
    const body = result === undefined ? fields : `${fields.slice(0, -1)},"result":${result}}`;
    const page = location.hash;
    const reply = await call(["v1", "sessions", id, verb], { method: "POST", body });
    // The plan would open over the page of another session.
    if ("dry_run" in keys && location.hash !== page) throw new Problem(409, "the page was left before the plan arrived");
    return reply.json();
  };
  const rewind = async () => {
    const { plan } = await post("rewind", { dry_run: true });
    const { answers, choices } = undecidedAnswers(plan);
    const lasting = plan.steps.filter(({ fate }) => LASTING.includes(fate));
    const effects = [...new Set(lasting.map((it) => `${it.role}:${it.name}`))];
    const others = stepFates({ ...plan, steps: plan.steps.filter((it) => it.fate !== "undecided" && !lasting.includes(it)) });
    const question = describePlan(`Rewind ${id} to before step ${name}?`, plan, others);
    const reason = await askForReason([question, effects.map((it, at) => confirmBox(at, it)), choices], "Rewind the session");
    if (reason === undefined) return "";
    await post("rewind", { reason, confirm: confirmed(effects), ...chosenAnswers(answers) });
    return "Rewind requested.";
  };
  /** @type {(question: string, act: string, result?: string) => Promise<string>} */
  const repair = async (question, act, result) => {
    const { plan } = await post("repair", { dry_run: true }, result);
    const { answers, choices } = undecidedAnswers(plan);
    // The request confirms the child, so the session does not pause for it.
    const isConfirmed = (/** @type {Rollback["steps"][number]} */ it) => isChild && it.name === key && it.fate === "uncompensated";
    const fates = stepFates({ ...plan, steps: plan.steps.filter((it) => it.fate !== "undecided" && !isConfirmed(it)) });
    const outputs = plan.steps.some(({ fate }) => fate === "emitted") ? ["output"] : [];
    const reason = await askForReason([describePlan(question, plan, fates), outputs.map((_, at) => confirmBox(at, "An output")), choices], act);
    if (reason === undefined) return "";
    await post("repair", { reason, ...chosenAnswers(answers), confirm: [...confirmed(outputs), ...(isChild ? [key] : [])] }, result);
    return "Repair requested.";
  };
  const setResult = async () => {
    const result = await askForResult(entry);
    return result === undefined ? "" : repair(`Give step ${name} of session ${id} this result?\n${result}`, "Set the result", result);
  };
  const caution = isChild ? " The effects of a completed child are not undone." : "";
  const runAgain = () => repair(`Run ${isChild ? "child" : "step"} ${name} of session ${id} again?${caution}`, "Run it again");
  const fork = async () => {
    const { id: target, plan } = await post("fork", { dry_run: true });
    const { answers, choices } = undecidedAnswers(plan);
    const fates = stepFates({ ...plan, steps: plan.steps.filter((it) => it.fate !== "undecided") });
    const question = html("span", {}, describePlan(`Fork ${id} as ${target}, from before step ${name}?`, plan, fates), choices);
    if (!(await sure(question, "Fork the session"))) return "";
    await post("fork", { id: target, ...chosenAnswers(answers) });
    location.hash = appSessionUrl(target);
    return "Fork requested.";
  };
  const mayRewind = finished_ms === null && !refuses_rewind && !isChild;
  const actions = {
    ...(!refuses_result && { "Set result": setResult }),
    ...((mayRewind || !refuses_result) && { "Run again": runAgain }),
    ...(mayRewind && { Rewind: rewind }),
    ...(!refuses_fork && !isChild && { Fork: fork }),
  };
  return Object.entries(actions).map(([label, action]) => button(label, () => perform(action)));
}
