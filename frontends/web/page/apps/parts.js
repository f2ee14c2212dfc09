// Small elements that several views share.

import { html } from "../elements.js";
import { ago, lasting } from "../words.js";
import { parameters } from "./api.js";

export const DAY_MS = 86_400_000;
/** Characters of a value on the page. A browser takes seconds to lay out megabytes. */
const VALUE_CHARS = 20_000;
/** The same for a value that is shown as text, which a reader may have to approve as a whole. */
const PROSE_CHARS = 200_000;
/** The levels of nesting in which text is shown unescaped. */
const PROSE_DEPTH = 5;
/** A line break or a quotation mark in a JSON string. */
const ESCAPE = /\\[n"]/;

/** @param {import("./api.js").Query} query */
export const searchUrl = (query) => `#/sessions?${parameters(query)}`.replace(/\?$/, "");

/** @param {string} id */
export const appSessionUrl = (id) => `#/app-sessions/${encodeURIComponent(id)}`;

/** @param {string} status */
export const badge = (status) => html("span", { class: `phase ${status}` }, status.replaceAll("_", " "));

/** @param {string} text */
export const note = (text) => html("p", { class: "none" }, text);

/** @param {number} ms */
export const age = (ms) => html("time", { class: "whole", title: new Date(ms).toISOString() }, ago(ms));

/**
 * The time of day in UTC, as worker logs have it. On another day than today, it has the date in place of the seconds.
 * @param {number} ms
 */
export function clock(ms) {
  const text = new Date(ms).toISOString();
  const isToday = text.startsWith(new Date().toISOString().slice(0, 10));
  return html("time", { class: "whole", title: text }, isToday ? text.slice(11, 23) : date(ms));
}

/**
 * The date and the time in UTC.
 * @param {number} ms
 */
export const date = (ms) => new Date(ms).toISOString().slice(0, 16).replace("T", " ");

/**
 * A time to come, with its date unless it is near.
 * @param {number} ms
 */
export function future(ms) {
  const wait = ms - Date.now();
  if (wait <= 0) return "now";
  return `in ${lasting(wait)}${wait >= DAY_MS ? `, on ${date(ms)} UTC` : ""}`;
}

/**
 * The name of a version, or the number of a revision that has none.
 * @param {import("./api.js").Summary} session
 * @param {string} word For a revision.
 */
export const versionName = ({ version, revision }, word) => (version && version !== "default" ? `version ${version}` : `${word} ${revision}`);

/**
 * Each label links to the sessions that have it.
 * @param {Record<string, string>} labels
 */
export const labelLinks = (labels) =>
  Object.entries(labels).map(([name, value]) => {
    const label = `${name}=${value}`;
    return html("a", { class: "label", href: searchUrl({ label }) }, label);
  });

/**
 * A payload: JSON as text, and anything else as its type and size. Strings that JSON would escape are shown as they read.
 * @param {unknown} value
 * @param {string} [contentType] Set if `value` is base64.
 * @param {number | null} [omittedBytes] Set if the value was left out because of its size.
 */
export function payload(value, contentType, omittedBytes) {
  if (omittedBytes) return note(`${omittedBytes.toLocaleString("en")} bytes, too large to show.`);
  if (contentType !== undefined) {
    const bytes = Math.floor((String(value).replace(/=*$/, "").length * 3) / 4);
    return note(`${contentType}, ${bytes.toLocaleString("en")} bytes`);
  }
  const line = JSON.stringify(value);
  const text = line.length <= 100 ? line : JSON.stringify(value, null, 2);
  const rest = text.length > VALUE_CHARS ? "\n… truncated; the CLI and the HTTP API return all of it" : "";
  const json = html("pre", { class: "value", tabindex: 0 }, text.slice(0, VALUE_CHARS) + rest);
  if (line.length > PROSE_CHARS || !ESCAPE.test(line)) return json;
  return html("div", {}, html("div", { class: "value prose", tabindex: 0 }, prose(value)), html("details", {}, html("summary", {}, "JSON"), json));
}

/**
 * @param {unknown} value
 * @returns {import("../elements.js").Child}
 */
function prose(value, depth = 0) {
  if (typeof value === "string") return value;
  const json = JSON.stringify(value);
  if (depth === PROSE_DEPTH || !ESCAPE.test(json)) return html("code", {}, json);
  const fields = Object.entries(/** @type {object} */ (value));
  return html("dl", {}, fields.map(([name, part]) => [html("dt", {}, name), html("dd", {}, prose(part, depth + 1))]));
}

/**
 * A control with its label.
 * @param {string} label
 * @param {HTMLElement} control
 */
export const field = (label, control) => html("label", { class: "field" }, html("span", {}, label), control);

/**
 * @param {string[][]} choices Values and their texts.
 * @param {string} chosen
 */
export const options = (choices, chosen) =>
  choices.map(([value, text = value]) => html("option", { value, selected: value === chosen }, text));

/**
 * @param {string} text
 * @param {(() => unknown) | false} onclick `false` disables the button.
 */
export const button = (text, onclick) => html("button", { type: "button", onclick, disabled: !onclick }, text);

/** @param {Event} event */
export const valueOf = (event) => /** @type {HTMLInputElement} */ (event.target).value;

/**
 * The name that starts a session like this one.
 * @param {import("./api.js").Summary} session
 */
export const workflowName = ({ app, workflow }) => (workflow ? `${app}.${workflow}` : app);

/** @param {string} workflow */
export const startUrl = (workflow) => `#/start/${encodeURIComponent(workflow)}`;

/**
 * Lets a line break after the punctuation in a name or a URL, rather than within a word.
 * @param {string} text
 */
export const breakable = (text) => text.split(/(?<=[._/:])(?=[a-z])/i).map((part, at) => [at > 0 && html("wbr", {}), part]);

/**
 * Shows the parts of a message that are between backticks as code.
 * @param {string} text
 */
export const withCode = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 === 1 ? html("code", {}, part) : part));
