/** Implements the client's gRPC calls to a node over one HTTP/2 connection. */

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
/** The limit on streams until the peer names its own. */
const ASSUMED_STREAMS = 8;
const MAX_STREAMS = 900;

/** It keeps the process alive only while it has calls. */
export class Channel {
  readonly #opening: Promise<void>;
  readonly #session: ClientHttp2Session;
  #calls = 0;
  #maxStreams: number | undefined;
  /** It has failed a call or run out of stream ids, and ends with its last call. */
  #isSpent = false;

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
      if (session.destroyed || this.#calls === 0) return;
      awaitsPong = true;
      session.ping(() => (awaitsPong = false));
    }, PING_INTERVAL_MS).unref();
    session.once("remoteSettings", () => {
      clearTimeout(connecting);
      session.setLocalWindowSize(WINDOW_BYTES);
    });
    session.on("remoteSettings", ({ maxConcurrentStreams = MAX_STREAMS }) => {
      this.#maxStreams = Math.max(1, Math.min(maxConcurrentStreams, MAX_STREAMS));
    });
    this.#opening = new Promise((resolve) => session.once("remoteSettings", () => resolve()).once("close", resolve));
    session.once("close", () => {
      clearTimeout(connecting);
      clearInterval(pings);
    });
    // Each call reports the error itself.
    session.on("error", () => undefined);
  }

  /** Whether it takes new calls, now or once others have ended. */
  get isOpen(): boolean {
    return !this.#session.closed && !this.#session.destroyed && !this.#isSpent;
  }

  /** Whether no call can be running on it. After a GOAWAY, the earlier calls continue. */
  get hasEnded(): boolean {
    return this.#session.destroyed;
  }

  get isOpening(): boolean {
    return this.isOpen && this.#maxStreams === undefined;
  }

  /** Whether another call would wait for the end of one, which may be a wait for a session. */
  get isFull(): boolean {
    return this.#calls >= (this.#maxStreams ?? ASSUMED_STREAMS);
  }

  /** Resolves once the peer's limit on streams is known, the connection has failed, or `signal` aborts. */
  opened(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      signal.onabort = () => resolve();
      void this.#opening.then(resolve);
    });
  }

  /** Makes later calls use another connection, which a load balancer may give to another node. */
  retire(): void {
    this.#isSpent = true;
    if (this.#calls === 0) this.close();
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
    this.#calls += 1;
    this.#session.ref();
    try {
      const path = `/rekindle.v1.Applications/${method}`;
      const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" };
      const stream = this.#session.request({ ...headers, ...this.settings.headers }, { signal });
      cancel = () => stream.close(constants.NGHTTP2_CANCEL);
      // A call that fails at once has its status in the headers.
      stream
        .on("response", (received) => (status = received))
        .on("trailers", (received: IncomingHttpHeaders) => (status = { ...status, ...received }));
      stream.end(Buffer.concat([prefix, body]));
      for await (const message of splitMessages(stream)) {
        // The body of another status is the error page of a proxy.
        if (Number(status[":status"] ?? 200) === 200) yield new Reply(message);
      }
    } catch (error) {
      const { cause, code, message } = error as NodeJS.ErrnoException;
      this.#isSpent ||= code === "ERR_HTTP2_OUT_OF_STREAMS";
      // A node or a proxy may reset the stream after its answer, if it has not read the whole request.
      if (status["grpc-status"] === undefined && Number(status[":status"] ?? 200) === 200)
        throw new Rejection((cause instanceof Error && cause.message) || message);
    } finally {
      cancel?.();
      this.#calls -= 1;
      if (this.#calls === 0) this.#session.unref();
      if (this.#calls === 0 && this.#isSpent) this.close();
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
