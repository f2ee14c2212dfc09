// The open questions of an app session, and the forms that answer them.

import { call, may } from "../calls.js";
import { html } from "../elements.js";
import { lasting } from "../words.js";
import { choices, inputFor, jsonObject, scalarSchema } from "./forms.js";
import { field, note, options, payload } from "./parts.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./api.js").Question} Question
 * @typedef {import("./api.js").Schema} Schema
 * @typedef {import("./notice.js").Perform} Perform
 */

const QUESTIONS = 10;
/** More choices than this make a list. */
const BUTTONS = 6;
/** The names of types that accept an empty answer. */
const OPTIONAL = /^(|Any|object|Value|\(\))$|None|Option/;
/** The schema of an answer without a payload. */
const NOTHING = { type: "null" };

/**
 * @param {Session} session
 * @param {Perform} perform
 * @param {Record<string, Schema>} types Those of the app's protocols.
 */
export function signals({ id, roles, questions, finished_ms }, perform, types) {
  const external = roles.filter((role) => role.external).map(({ name }) => [name]);
  if (finished_ms !== null || (external.length === 0 && questions.length === 0)) return undefined;
  // The id makes a new question a new form, so that text typed for the previous one cannot answer it.
  const asked = questions.slice(0, QUESTIONS).map((question) =>
    html(
      "article",
      { id: `question-${question.role}-${question.number}` },
      html("h3", {}, question.sender === question.role ? `${question.role} waits for ${question.label}` : `${question.sender} asks ${question.role}: ${question.label}`),
      question.prompt && html("p", {}, question.prompt),
      question.payload !== null && payload(question.payload, question.payload_content_type),
      question.expires_ms !== null && note(`Expires in ${lasting(Math.max(0, question.expires_ms - Date.now()))}.`),
      may("operate") && answers(id, perform, question, types),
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
 * @param {Question} question
 * @param {Record<string, Schema>} types
 */
function answers(id, perform, question, types) {
  if (question.sender === question.role) {
    const type = question.type ?? "";
    // The Rust SDK shortens `Vec<String>` to `String`.
    const named = type === "String" ? undefined : scalarSchema(type);
    const described = question.schema && Object.keys(question.schema).length > 0 ? question.schema : named;
    return form(id, perform, question, undefined, described ?? (OPTIONAL.test(type) ? undefined : {}));
  }
  const schemas = question.answers.map((label) => {
    if (!Object.hasOwn(question.answer_types, label)) return NOTHING;
    const declared = question.answer_types[label];
    if (declared.includes(",")) return undefined;
    const name = declared.split(":").at(-1)?.trim() ?? "";
    return types[name] ?? scalarSchema(name);
  });
  if (schemas.every((schema) => !schema)) {
    return form(id, perform, question, field("Answer", html("select", { name: "label" }, options(question.answers.map((it) => [it]), ""))));
  }
  return question.answers.map((label, at) => form(id, perform, { ...question, label }, html("b", {}, label), schemas[at]));
}

/**
 * @param {string} id
 * @param {Perform} perform
 * @param {Question | undefined} question
 * @param {import("../elements.js").Child} fields
 * @param {Schema} [schema] Without one, the payload is optional.
 */
function form(id, perform, question, fields, schema) {
  const input = schema?.type === NOTHING.type ? undefined : inputFor(schema ?? {}, schema ? "Answer" : "Payload", schema !== undefined);
  const listed = choices(schema ?? {}) ?? [];
  const buttons = listed.length <= BUTTONS ? listed.map(([value, text]) => html("button", { value, class: value === "true" && "strong" }, text)) : [];
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const element = /** @type {HTMLFormElement} */ (event.target);
    const data = new FormData(element);
    const [role, label] = [question?.role ?? data.get("role"), data.get("label") ?? question?.label];
    const chosen = /** @type {SubmitEvent} */ (event).submitter?.getAttribute("value");
    return perform(async () => {
      const body = jsonObject({
        role: JSON.stringify(role),
        label: JSON.stringify(label),
        question: JSON.stringify(question?.number),
        payload: chosen ?? input?.read(data) ?? "null",
      });
      await call(["v1", "sessions", id, "signal"], { method: "POST", body });
      element.reset();
      return question?.sender === role ? `Sent ${label}.` : `Sent ${label} as ${role}.`;
    });
  };
  const controls = buttons.length > 0 ? buttons : [input?.controls, html("button", { class: "strong" }, "Send")];
  return html("form", { class: "signal", onsubmit: submit }, fields, controls);
}
