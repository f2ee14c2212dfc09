/** Steps that the cluster performs: a signal to another session, or the cancellation of a child. */

import type { Payload } from "../../codecs/envelope.js";
import { InvalidRequest, QueueFull, UnknownSession } from "../../errors.js";

export const REFUSAL_TYPE = "application/vnd.rekindle.refusal+json";

/** Without a name, it cancels the child `session`. */
export interface Post {
  readonly session: string;
  readonly name?: string;
  readonly role?: string;
  readonly payload?: Payload;
}

/** `retry` says whether the step is attempted again. */
export function decodeRefusal({ body }: Payload): { error: Error; retry: boolean } {
  const { code, message, retry } = JSON.parse(body.toString()) as { code: string; message: string; retry: boolean };
  const type = [QueueFull, UnknownSession].find((it) => it.code === code) ?? InvalidRequest;
  return { error: new type(message), retry };
}
