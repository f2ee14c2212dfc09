// The open questions of an app session, and the form that sends a message as an external role.

import { Problem, call, may } from "../calls.js";
import { html } from "../elements.js";
import { field, note, options, payload } from "./parts.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./api.js").Question} Question
 * @typedef {(request: () => Promise<string>) => Promise<void>} Perform Runs a request, and shows its outcome.
 */

const QUESTIONS = 10;

/**
 * @param {Session} session
 * @param {Perform} perform
 */
export function signals({ id, roles, questions, finished_ms }, perform) {
  const external = roles.filter((role) => role.external).map(({ name }) => [name]);
  if (finished_ms !== null || (external.length === 0 && questions.length === 0)) return undefined;
  // The id makes a new question a new form, so that text typed for the previous one cannot answer it.
  const asked = questions.slice(0, QUESTIONS).map((question) =>
    html(
      "article",
      { id: `question-${question.role}-${question.number}` },
      html("h3", {}, question.sender === question.role ? `${question.role} waits for ${question.label}` : `${question.sender} asks ${question.role}: ${question.label}`),
      payload(question.payload, question.payload_content_type),
      may("operate") && form(id, perform, question, field("Answer", html("select", { name: "label" }, options(question.answers.map((it) => [it]), "")))),
    ),
  );
  const unasked = [
    field("Role", html("select", { name: "role" }, options(external, ""))),
    field("Label", html("input", { name: "label", required: true, autocomplete: "off" })),
  ];
  return html(
    "section",
    { id: "signals" },
    html("div", {}, asked, questions.length > QUESTIONS && note(`${questions.length - QUESTIONS} more questions follow.`)),
    may("operate") &&
      external.length > 0 &&
      html(
        "details",
        {},
        html("summary", {}, "Send a signal ahead of its question"),
        note("The cluster holds it until the protocol allows it."),
        form(id, perform, undefined, unasked),
      ),
  );
}

/**
 * @param {string} id
 * @param {Perform} perform
 * @param {Question | undefined} question
 * @param {import("../elements.js").Child} fields
 */
function form(id, perform, question, fields) {
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const element = /** @type {HTMLFormElement} */ (event.target);
    const data = new FormData(element);
    const [role, label] = [question?.role ?? data.get("role"), data.get("label")];
    return perform(async () => {
      const text = String(data.get("payload")).trim() || "null";
      try {
        JSON.parse(text);
      } catch (error) {
        throw new Problem(400, `the payload is not JSON; text needs double quotes (${/** @type {Error} */ (error).message})`);
      }
      // The payload is sent as it was typed, because parsing would round large numbers.
      const body = `${JSON.stringify({ role, label, question: question?.number }).slice(0, -1)},"payload":${text}}`;
      await call(["v1", "sessions", id, "signal"], { method: "POST", body });
      element.reset();
      return `Sent ${label} as ${role}.`;
    });
  };
  return html(
    "form",
    { class: "signal", onsubmit: submit },
    fields,
    field("Payload (JSON, optional)", html("textarea", { name: "payload", rows: 1, spellcheck: "false" })),
    html("button", { class: "strong" }, "Send"),
  );
}
