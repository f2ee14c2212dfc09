/** The HTTP side of callbacks: the requests that deliver them, and the forms with which people answer. */

import type { Payload } from "../../codecs/envelope.js";
import { UsageError } from "../../errors.js";
import type { CallbackRequest } from "../../signals.js";

const DELIVERY = "application/vnd.rekindle.callback";
const FORM_BYTES = 8 << 10;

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
  if (Buffer.byteLength(form) <= FORM_BYTES) return form;
  throw new UsageError(`\`schema\` and \`prompt\` have at most ${FORM_BYTES} bytes together`);
}
