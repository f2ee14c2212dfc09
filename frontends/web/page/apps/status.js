// Explains why a session is not making progress.

import { html } from "../elements.js";
import { count, lasting } from "../words.js";
import { appSessionUrl, badge, breakable, future, withCode } from "./parts.js";

const AFTER_FAILURE = "If the cause was temporary, Resume tries again. If it is a bug, deploy the fix, then Upgrade and Resume. Cancel gives up and compensates.";
const AFTER_FAILED_CLEANUP = "Fix the cause, and Resume retries the cleanup. If it is a bug, deploy the fix and Upgrade first. Terminate gives up, and undoes nothing more.";
const HINT = /\nhint: (.*)/s;
/** In the reason of a session that was already stopping when it paused. */
const UNFINISHED_CLEANUP = "its cleanup is unfinished";

/** @param {{step: string, error: string}} retry */
const retryText = ({ step, error }) => `Retrying ${step}: ${error}`;

/**
 * A session that retries a step, or whose descendant is paused, runs and waits in turn, and neither word tells that it is in trouble.
 * @param {import("./api.js").Summary} session
 */
export function statusBadge({ status, retrying, paused_descendant }) {
  if (retrying) return badge("retrying");
  return badge(paused_descendant !== null && ["running", "waiting"].includes(status) ? "child_paused" : status);
}

/**
 * The step that fails, for how long, and the next action.
 * @param {import("./api.js").Summary} session
 */
export function retryDiagnosis({ retrying, wakes_ms, reason }) {
  if (!retrying) return undefined;
  const past = `${count(retrying.attempts, "attempt has", "attempts have")} failed in ${lasting(Math.max(0, Date.now() - retrying.since_ms))}`;
  return html(
    "article",
    { id: "diagnosis" },
    html("h2", {}, "A step has failed"),
    html("p", { class: "reason" }, retryText(retrying)),
    html("p", {}, past, wakes_ms !== null && `; the session wakes ${future(wakes_ms)}`, reason !== "" && withCode(`; ${reason}`), "."),
    html("p", {}, html("b", {}, "Next: "), "Fix what the step depends on, and the session continues by itself. Pause stops the attempts."),
  );
}

/**
 * Why a session makes no progress, with a link to its paused descendant in place of the words that name it.
 * @param {import("./api.js").Summary} session
 * @returns {import("../elements.js").Child}
 */
export function explanation(session) {
  const { paused_descendant: id, reason, status } = session;
  if (id === null || status === "paused") return ownExplanation(session);
  const named = ["child", "descendant"].map((relation) => `its ${relation} \`${id}\` is paused`).find((text) => reason.startsWith(text));
  const own = ownExplanation({ ...session, reason: named ? reason.slice(named.length).replace(/^; /, "") : reason });
  return ["its descendant ", html("a", { href: appSessionUrl(id) }, breakable(id)), " is paused", own.some(Boolean) && "; ", own];
}

/**
 * What it waits for and which sessions hold that, and its reason unless that says the same.
 * @param {import("./api.js").Summary} session
 */
function ownExplanation({ status, reason, waiting_for, wakes_ms, held_by, stranded, retrying }) {
  if (retrying) return [retryText(retrying), reason !== "" && withCode(`; ${reason}`)];
  if (waiting_for.length === 0 || stranded) return reason ? withCode(reason.replace(HINT, "; $1")) : [];
  return [
    withCode(`waits for ${waiting_for.join(" and ")}`),
    held_by.map((id, at) => [at === 0 ? ", held by " : ", ", html("a", { href: appSessionUrl(id) }, id)]),
    wakes_ms !== null && `; wakes ${future(wakes_ms)}`,
    reason !== "" && status !== "queued" && !reason.startsWith("a step waits") && withCode(`; ${reason}`),
  ];
}

/**
 * The cause of a pause or a failure, with its traceback and the next action.
 * @param {import("./api.js").Session} session
 * @param {import("./api.js").LogLine | undefined} error The last error in its log.
 */
export function diagnosis({ status, reason, recoveries }, error) {
  const [cause, hint] = reason.split(HINT);
  const lastFailure = recoveries.at(-1)?.cause.slice(0, 60);
  // The log may hold an error from which the session has long recovered.
  const isFailure = status === "failed" || (lastFailure !== undefined && reason.includes(lastFailure));
  // In a failed session, a compensation may have logged a later error.
  const isCause = status !== "failed" || error?.text.includes(cause.split(": ").at(-1)?.split(" (")[0].slice(0, 40) ?? "");
  const heading = status === "failed" ? "Failed" : cause.includes("was rolled back across") ? "Paused at a discrepancy" : "Paused";
  const afterFailure = cause.includes(UNFINISHED_CLEANUP) ? AFTER_FAILED_CLEANUP : AFTER_FAILURE;
  const next = status === "failed" ? "Fork it from a step in the timeline to try again." : isFailure ? afterFailure : "Resume continues the session.";
  return html(
    "article",
    { id: "diagnosis" },
    html("h2", {}, heading),
    html("p", { class: "reason" }, withCode(cause)),
    isFailure && isCause && error && html("pre", { class: "value", tabindex: 0, "aria-label": "Traceback" }, error.text),
    (hint?.split(/\n(?:hint: )?/) ?? [next]).map((line, at) => html("p", {}, at === 0 && html("b", {}, "Next: "), withCode(line))),
  );
}
