// Form controls for a JSON schema. Values stay JSON text, because parsing would round large numbers.

import { Problem } from "../calls.js";
import { html } from "../elements.js";
import { field, options } from "./parts.js";

/**
 * @typedef {import("./api.js").Schema} Schema
 * @typedef {{controls: import("../elements.js").Child, read: (data: FormData) => string | undefined}} Input
 *   `read` returns JSON, or nothing if an optional value is left empty. It throws a `Problem` for a wrong one.
 */

/** The names of scalar types in the SDKs and in protocols. */
const SCALARS = { boolean: /^bool(ean)?$/i, integer: /^(int(eger)?|[iu](\d+|size))$/i, number: /^(float|double|number|f32|f64)$/i, string: /^str(ing)?$/i };

/**
 * @param {string} name
 * @returns {Schema | undefined}
 */
export function scalarSchema(name) {
  const found = Object.entries(SCALARS).find(([, pattern]) => pattern.test(name));
  return found && { type: found[0] };
}

/**
 * The schema of `T` for one of `T` or null.
 * @param {Schema} schema
 */
function withoutNull(schema) {
  const others = schema.anyOf?.filter(({ type }) => type !== "null");
  return schema.anyOf?.length === 2 && others?.length === 1 ? others[0] : schema;
}

/**
 * The JSON and the text of each value, if the schema lists them.
 * @param {Schema} schema
 */
export function choices(schema) {
  const { type, enum: values } = withoutNull(schema);
  if (type === "boolean") return [["true", "Yes"], ["false", "No"]];
  return values?.map((value) => [JSON.stringify(value), typeof value === "string" ? value : JSON.stringify(value)]);
}

/**
 * @param {Schema} schema
 * @param {string} label
 * @param {boolean} isRequired
 * @param {string} name Unique within the form.
 * @returns {Input}
 */
export function inputFor(schema, label, isRequired, name = "payload") {
  const own = withoutNull(schema);
  const needsValue = isRequired && own === schema && own.type !== "null";
  const empty = isRequired ? "null" : undefined;
  if (own.properties && Object.keys(own.properties).length > 0) {
    const { controls, read } = record(own, name);
    const isBlank = (/** @type {FormData} */ data) => [...data].every(([key, text]) => !key.startsWith(`${name}/`) || text === "");
    return {
      controls: html("fieldset", {}, html("legend", {}, needsValue ? label : `${label} (optional)`), controls),
      read: (data) => (!needsValue && isBlank(data) ? empty : read(data)),
    };
  }
  const [listed, isText] = [choices(own), ["string", "integer", "number"].includes(own.type ?? "")];
  const hints = [!listed && (isText ? own.format ?? (own.type !== "string" && own.type) : "JSON"), !needsValue && "optional"].filter(Boolean);
  const properties = { name, title: schema.description, placeholder: JSON.stringify(schema.default ?? undefined), autocomplete: "off" };
  const control = listed
    ? html("select", properties, options([[""], ...listed], ""))
    : html(isText ? "input" : "textarea", { ...properties, rows: !isText && 1, spellcheck: "false" });
  return {
    controls: field(hints.length > 0 ? `${label} (${hints.join(", ")})` : label, control),
    read(data) {
      const text = String(data.get(name));
      if (text.trim() !== "") return listed ? text : encode(text, own, label.toLowerCase());
      if (needsValue) throw new Problem(400, `the ${label.toLowerCase()} is missing`);
      return empty;
    },
  };
}

/**
 * @param {Schema} schema
 * @param {string} name
 * @returns {Input}
 */
function record({ properties = {}, required = [] }, name) {
  const keys = [...new Set([...required, ...Object.keys(properties)])];
  const inputs = keys.map((key) => inputFor(properties[key] ?? {}, key, required.includes(key), `${name}/${encodeURIComponent(key)}`));
  return {
    controls: inputs.map(({ controls }) => controls),
    read: (data) => jsonObject(Object.fromEntries(keys.map((key, at) => [key, inputs[at].read(data)]))),
  };
}

/**
 * @param {string} text
 * @param {Schema} schema
 * @param {string} label
 */
function encode(text, { type, minimum = -Infinity, maximum = Infinity }, label) {
  if (type === "string") return JSON.stringify(text);
  if (type === "integer" || type === "number") {
    const pattern = type === "integer" ? /^-?(0|[1-9]\d*)$/ : /^-?(0|[1-9]\d*)(\.\d+)?(e[-+]?\d+)?$/i;
    if (!pattern.test(text.trim())) throw new Problem(400, `the ${label} must be ${type === "integer" ? "an integer" : "a number such as 1.5"}`);
    if ((typeof minimum === "number" && Number(text) < minimum) || (typeof maximum === "number" && Number(text) > maximum)) {
      throw new Problem(400, `the ${label} is out of range`);
    }
    return text;
  }
  try {
    JSON.parse(text);
  } catch (error) {
    throw new Problem(400, `the ${label} is not JSON; text needs double quotes (${/** @type {Error} */ (error).message})`);
  }
  const opening = type === "array" ? "[" : type === "object" ? "{" : "";
  if (!text.trim().startsWith(opening)) throw new Problem(400, `the ${label} must be a JSON ${type}`);
  return text;
}

/**
 * Joins JSON texts into that of an object.
 * @param {Record<string, string | undefined>} fields
 */
export function jsonObject(fields) {
  const present = Object.entries(fields).filter(([, json]) => json !== undefined);
  return `{${present.map(([key, json]) => `${JSON.stringify(key)}:${json}`).join(",")}}`;
}
