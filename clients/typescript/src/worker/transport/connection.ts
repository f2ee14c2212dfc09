/** Reads and writes the frames, each a header and a body, that a worker and its agent exchange on their socket. */

import type { Readable } from "node:stream";

import { JSON_TYPE, NO_VALUE, type Payload } from "../../codecs/envelope.js";
import { maskPreview, maskSecrets } from "../../masking.js";
import { steadyMs } from "../../real-time.js";
import { whenBlocked } from "./answer.js";
import type { FromWorker, Receive, ToWorker, Write } from "./frames.js";

export const PREFIX_BYTES = 16;
const PREVIEW_BYTES = 1100;
const TEXT_KEYS = ["error", "traceback", "text"] as const;
const LARGE_BYTES = 64 << 10;
/** A role that computes between its sends may not block for a long time. */
const MAX_BATCH_MS = 5;

/** Calls `receive` for each frame. */
export function readFrames<Header = ToWorker>(socket: Readable, receive: Receive<Header>): void {
  let chunks: Buffer[] = [];
  let buffered = 0;
  let needed = PREFIX_BYTES;
  socket.on("data", (chunk: Buffer) => {
    if (socket.destroyed) return;
    chunks.push(chunk);
    buffered += chunk.length;
    if (buffered < needed) return;
    let data = chunks.length === 1 ? chunk : Buffer.concat(chunks);
    for (;;) {
      needed = PREFIX_BYTES;
      if (data.length < needed) break;
      const bodyStart = PREFIX_BYTES + data.readUInt32BE(8);
      needed = bodyStart + data.readUInt32BE(12);
      if (data.length < needed) break;
      const header = JSON.parse(data.toString("utf8", PREFIX_BYTES, bodyStart)) as Header & { content_type?: string };
      const payload = { contentType: header.content_type ?? "", body: data.subarray(bodyStart, needed) };
      receive(data.readBigUInt64BE(0), header, payload);
      data = data.subarray(needed);
    }
    chunks = data.length > 0 ? [data] : [];
    buffered = data.length;
  });
}

/** Returns a function that queues a frame. The queue is written at once when all roles are blocked. */
export function frameWriter<Header extends object = FromWorker>(socket: { write(bytes: Buffer): unknown }): Write<Header> {
  let batch: Buffer[] = [];
  let deadline = 0;
  const flush = (): void => {
    if (batch.length > 0) socket.write(Buffer.concat(batch));
    batch = [];
  };
  return (instance, header, payload = NO_VALUE) => {
    const { contentType, body } = withMasksNoted(header, payload);
    if (batch.length === 0) {
      deadline = steadyMs() + MAX_BATCH_MS;
      whenBlocked(flush);
    }
    batch.push(frameHead(instance, contentType === "" ? header : { ...header, content_type: contentType }, body.length));
    if (body.length >= LARGE_BYTES) {
      flush();
      socket.write(body);
      return;
    }
    batch.push(body);
    if (steadyMs() > deadline) flush();
  };
}

/** Encodes a frame up to its body. */
export function frameHead(instance: bigint, header: object, bodyBytes = 0): Buffer {
  const json = stringify(withoutSecrets(header));
  const head = Buffer.allocUnsafe(PREFIX_BYTES + Buffer.byteLength(json));
  head.writeBigUInt64BE(instance, 0);
  head.writeUInt32BE(head.length - PREFIX_BYTES, 8);
  head.writeUInt32BE(bodyBytes, 12);
  head.write(json, PREFIX_BYTES);
  return head;
}

/** A parent or an `on failure` branch gets a masked error from the body. The timeline omits a value that is marked as holding a credential. */
function withMasksNoted({ type, error }: { type?: string; error?: string }, payload: Payload): Payload {
  if ((type === "done" || type === "failed") && error !== undefined && maskSecrets(error) !== error) return { contentType: "text/plain", body: Buffer.from(error) };
  if ((type !== "send" && type !== "call") || !payload.contentType.startsWith(JSON_TYPE)) return payload;
  const start = payload.body.toString("utf8", 0, PREVIEW_BYTES);
  return maskPreview(start) === start ? payload : { ...payload, contentType: payload.contentType.replace(JSON_TYPE, `${JSON_TYPE};credential`) };
}

/** Masks the keys that only people read. The error of a `reply` is the answer to a client. */
function withoutSecrets(header: { type?: string; preview?: string; error?: string; traceback?: string; text?: string }): object {
  if (header.preview !== undefined) header = { ...header, preview: maskPreview(header.preview) };
  for (const key of TEXT_KEYS) {
    const text = header[key];
    if (typeof text === "string" && header.type !== "reply") header = { ...header, [key]: maskSecrets(text) };
  }
  return header;
}

/** The agent rejects lone surrogates, so they are replaced. */
function stringify(header: object): string {
  const json = JSON.stringify(header);
  if (!json.includes("\\ud")) return json;
  return JSON.stringify(header, (_key, value: unknown) =>
    typeof value === "string" ? Buffer.from(value).toString() : value,
  );
}
