/** gRPC calls on one HTTP/2 connection. */

import { type ClientHttp2Session, type IncomingHttpHeaders, connect, constants } from "node:http2";

import { Reply } from "./protobuf.js";
import { Rejection } from "./rejection.js";
import type { Settings } from "./settings.js";

const PREFIX_BYTES = 5;
const WINDOW_BYTES = 4 << 20;
const SESSION_MEMORY_MB = 256;
const CONNECT_TIMEOUT_MS = 3000;
/** Pings end a wait on a node that has frozen or lost its network. */
const PING_INTERVAL_MS = 10_000;

/** It keeps the process alive only while it has calls. */
export class Channel {
  calls = 0;
  readonly #session: ClientHttp2Session;

  constructor(
    endpoint: string,
    private readonly settings: Settings,
  ) {
    const options = {
      ...settings.tls,
      allowPartialTrustChain: true,
      maxSessionMemory: SESSION_MEMORY_MB,
      settings: { initialWindowSize: WINDOW_BYTES },
    };
    const session = (this.#session = connect(`${settings.tls ? "https" : "http"}://${endpoint}`, options));
    const giveUp = (): void => session.destroy(new Error(`${endpoint} does not answer`));
    const connecting = setTimeout(giveUp, CONNECT_TIMEOUT_MS).unref();
    let awaitsPong = false;
    const pings = setInterval(() => {
      if (awaitsPong) return giveUp();
      if (session.destroyed || this.calls === 0) return;
      awaitsPong = true;
      session.ping(() => (awaitsPong = false));
    }, PING_INTERVAL_MS).unref();
    session.once("remoteSettings", () => {
      clearTimeout(connecting);
      session.setLocalWindowSize(WINDOW_BYTES);
    });
    session.once("close", () => {
      clearTimeout(connecting);
      clearInterval(pings);
    });
    // Each call reports the error itself.
    session.on("error", () => undefined);
  }

  get isOpen(): boolean {
    return !this.#session.closed && !this.#session.destroyed;
  }

  close(): void {
    this.#session.destroy();
  }

  /** Yields the replies of a call. Throws `Rejection`, also if `signal` aborts. */
  async *call(method: string, body: Buffer, signal: AbortSignal): AsyncGenerator<Reply> {
    const prefix = Buffer.alloc(PREFIX_BYTES);
    prefix.writeUInt32BE(body.length, 1);
    let status: IncomingHttpHeaders = {};
    let cancel: (() => void) | undefined;
    this.calls += 1;
    this.#session.ref();
    try {
      const path = `/rekindle.v1.Applications/${method}`;
      const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" };
      const stream = this.#session.request({ ...headers, ...this.settings.headers }, { signal });
      cancel = () => stream.close(constants.NGHTTP2_CANCEL);
      // A call that fails at once has its status in the headers.
      stream
        .on("response", (received) => (status = received))
        .on("trailers", (received: IncomingHttpHeaders) => (status = received));
      stream.end(Buffer.concat([prefix, body]));
      for await (const message of splitMessages(stream)) yield new Reply(message);
    } catch (error) {
      const { cause, message } = error as Error;
      // A node may reset the stream after its answer, if it has not read the whole request.
      if (status["grpc-status"] === undefined)
        throw new Rejection((cause instanceof Error && cause.message) || message);
    } finally {
      cancel?.();
      this.calls -= 1;
      if (this.calls === 0) this.#session.unref();
    }
    if (status["grpc-status"] !== "0") throw Rejection.fromTrailers(status);
  }
}

async function* splitMessages(stream: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let chunks: Buffer[] = [];
  let buffered = 0;
  let needed = PREFIX_BYTES;
  for await (const chunk of stream) {
    chunks.push(chunk);
    buffered += chunk.length;
    if (buffered < needed) continue;
    let data = Buffer.concat(chunks);
    while (data.length >= (needed = PREFIX_BYTES + (data.length < PREFIX_BYTES ? 0 : data.readUInt32BE(1)))) {
      yield data.subarray(PREFIX_BYTES, needed);
      data = data.subarray(needed);
    }
    chunks = [data];
    buffered = data.length;
  }
}
