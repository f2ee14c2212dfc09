/** Builds the URLs and form descriptions of a role's callbacks, and unpacks the HTTP requests that deliver their values. */

import type { Payload } from "../../codecs/envelope.js";
import { UsageError } from "../../errors.js";
import type { CallbackRequest } from "../../signals.js";
import type { Caller } from "./caller.js";

const DELIVERY = "application/vnd.rekindle.callback";
const FORM_BYTES = 8 << 10;

/** Where a callback or a link is reached. */
export interface Address {
  key: string;
  token: string;
  base: string;
  path: string;
}

/** The address of the role's next callback. The key of a link has a digest of its question. */
export function newAddress({ progress, lineage, start }: Caller, question = ""): Address {
  const key = progress.key(`callback${question}`);
  const { session, purpose } = lineage.callback(key);
  const token = progress.deriveUuid(purpose).replace(/-/g, "");
  const base = (process.env["REKINDLE_PUBLIC_URL"] || (start.public_url ?? "")).replace(/\/+$/, "");
  return { key, token, base, path: `/api/v1/callbacks/${encodeURIComponent(session)}/${token}` };
}

export function urlOf({ base, path }: Address): string {
  if (base !== "") return base + path;
  throw new UsageError(
    "a callback has no URL, because the address of the HTTP API is not known\n" +
      "hint: pass --web to `rekindle run`, start the nodes with --web or --public-url, or set REKINDLE_PUBLIC_URL",
  );
}

/** Describes the payloads of a link's answers, by label. */
export function describeAnswers(schemas: object): string {
  const form = JSON.stringify(schemas);
  if (Buffer.byteLength(form) <= FORM_BYTES) return form;
  throw new UsageError(`the \`schemas\` of a link have at most ${FORM_BYTES} bytes`);
}

/** Splits a delivery into its value and its request. Any other payload is from an authenticated client. */
export function unpack(payload: Payload): { value: Payload; request?: CallbackRequest } {
  if (payload.contentType !== DELIVERY) return { value: payload };
  const valueEnd = payload.body.indexOf("\n");
  const metaEnd = payload.body.indexOf("\n", valueEnd + 1);
  const meta = JSON.parse(payload.body.toString("utf8", valueEnd + 1, metaEnd)) as CallbackRequest & { content_type: string };
  const body = payload.body.subarray(metaEnd + 1);
  return {
    value: { contentType: meta.content_type, body: valueEnd > 0 ? payload.body.subarray(0, valueEnd) : body },
    request: { headers: meta.headers, query: meta.query, body },
  };
}

/** Describes an expected value for the `expect` frame. */
export function describeForm(schema: object | undefined, prompt?: string): string {
  const form = JSON.stringify({ schema, prompt });
  const binding = JSON.stringify({ schema, prompt, accepts: schema && true });
  if (Buffer.byteLength(binding) <= FORM_BYTES) return binding;
  if (Buffer.byteLength(form) <= FORM_BYTES) return form;
  throw new UsageError(`\`schema\` and \`prompt\` have at most ${FORM_BYTES} bytes together`);
}
