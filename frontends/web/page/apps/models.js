// The model calls of an app session: prompts, replies, tool calls and tokens.

import { html } from "../elements.js";
import { count, lasting } from "../words.js";
import { badge, note } from "./parts.js";

/** @param {{input_tokens: number | null, output_tokens: number | null}} usage */
export const tokens = ({ input_tokens, output_tokens }) =>
  input_tokens === null ? "" : `${input_tokens.toLocaleString("en")} tokens in, ${(output_tokens ?? 0).toLocaleString("en")} out`;

/** @param {import("./api.js").Timeline} timeline */
export function modelCalls({ entries, model_usage: total }) {
  const steps = entries.filter((entry) => entry.model_call);
  if (steps.length === 0 && !total) return undefined;
  const interrupted = total?.interrupted ? ` ${count(total.interrupted, "interrupted call is", "interrupted calls are")} not counted.` : "";
  return html(
    "section",
    { id: "models" },
    html("h2", {}, "Model calls"),
    html("p", {}, total && `${count(total.calls, "call")}: ${tokens(total)}.${interrupted}`),
    steps.map((step, at) => step.model_call && card(step, step.model_call, at === steps.length - 1)),
  );
}

/**
 * @param {import("./api.js").Entry} step
 * @param {import("./api.js").ModelCall} call
 * @param {boolean} open
 */
function card({ name, outcome, duration_ms, error, attempts = [], undone_ms }, call, open) {
  const interrupted = attempts.slice(0, -1).filter((attempt) => attempt.outcome === "interrupted").length;
  const facts = [call.model, tokens(call), typeof duration_ms === "number" && lasting(duration_ms), interrupted > 0 && count(interrupted, "interrupted attempt")];
  const turns = [...call.messages, { role: "reply", text: call.text ?? "", tool_calls: call.tool_calls }].filter((it) => it.text || it.tool_calls.length > 0);
  const rows = turns.map(({ role, text, tool_calls }) => [
    html("dt", {}, role),
    html("dd", {}, text, tool_calls.map((tool) => html("code", {}, `${tool.name}(${tool.arguments})`))),
  ]);
  return html(
    "details",
    { open },
    html("summary", {}, html("b", {}, name), " ", outcome && badge(outcome), undone_ms !== undefined && badge("rolled_back"), " ", facts.filter(Boolean).join(" · ")),
    call.omitted > 0 && note(`${count(call.omitted, "earlier message is", "earlier messages are")} left out.`),
    rows.length > 0 ? html("dl", {}, rows) : note("The prompt and the reply are not recorded."),
    call.tools.length > 0 && note(`Tools: ${call.tools.join(", ")}`),
    error && html("p", { class: "failure" }, error),
  );
}
