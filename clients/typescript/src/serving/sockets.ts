/** The program of the thread that owns the connections to agents. It renews their leases while the user's event loop is busy. */

import { type Socket, connect, isIP } from "node:net";
import { connect as connectTls } from "node:tls";
import { type MessagePort, parentPort, workerData } from "node:worker_threads";

import { frameHead, readFrames } from "../worker/transport/connection.js";
import type { ToWorker } from "../worker/transport/frames.js";
import type { PlaceFrame } from "../worker/transport/places.js";
import { exitIfBlocked } from "./blockage.js";
import type { ClaimFrame } from "./claims.js";
import { Lease, monotonicMs } from "./lease.js";
import { Pacer } from "./pacing.js";

const CONNECT_TIMEOUT_MS = 2000;
const ATTACH_TIMEOUT_MS = 15_000;
const CLOSE_TIMEOUT_MS = 1000;
const RENEWALS_PER_LEASE = 10;
const INSTANCE_BYTES = 8;
const STALL_MS = 5000;
const STALL_REPORT = "    the event loop of an attached worker is blocked";

/** Asks for a connection. `port` then takes whole encoded frames, and `null` to close it. */
export interface Dial {
  port: MessagePort;
  address: string;
  ca: string | undefined;
  /** The worker's certificate and its key, if it has one. */
  cert?: string | undefined;
  key?: string | undefined;
  attach: object;
  lease: SharedArrayBuffer;
  /** Whether to end the process if its event loop stays blocked. */
  mayExit: boolean;
}

/** Without a code, the agent has not answered. */
export interface Closed {
  type: "close";
  code?: string;
  message: string;
}

export type Attached = { type: "attached"; connection: string; lease_ms: number; parts?: boolean };
type Renewed = { type: "renewed"; number: number };
export type Received = [id: bigint, header: ToWorker | ClaimFrame | PlaceFrame | Attached | Closed, contentType?: string, body?: Uint8Array];

/** When the main thread last ran its timers. */
const heartbeat = workerData as BigInt64Array;
const leased = new Set<Line>();
let longestTakeoverMs = 0;

class Line {
  readonly #socket: Socket;
  readonly #lease: Lease;
  /** When each unanswered renewal was sent, and after how many bytes. Number 0 is `attach`. */
  readonly #sent = new Map<number, { atMs: number; position: number }>();
  readonly #received: Received[] = [];
  readonly #parts: Buffer[] = [];
  #partCount = 0;
  #pacer: Pacer | undefined;
  #renewals = 0;
  #leaseMs = 0;
  #stallReportMs = 0;
  #timer: NodeJS.Timeout | undefined;
  #isClosed = false;

  constructor(private readonly dial: Dial) {
    this.#lease = new Lease(dial.lease);
    this.#socket = open(dial);
    this.#failAfter(CONNECT_TIMEOUT_MS);
    this.#socket.once("connect", () => this.#failAfter(ATTACH_TIMEOUT_MS));
    this.#socket.once(dial.ca === undefined ? "connect" : "secureConnect", () => this.#attach());
    this.#socket.on("error", ({ message }) => this.#close(message)).on("close", () => this.#close("the connection was closed"));
    // The first frame is that of instance 0. An HTTP server's answer would pass for the beginning of a huge one.
    this.#socket.once("data", (first: Buffer) => {
      if (first.subarray(0, INSTANCE_BYTES).some(Boolean)) this.#close(`${dial.address} does not accept attached workers`);
    });
    readFrames<Received[1] | Renewed | { type: "part" }>(this.#socket, (id, header, { contentType, body }) => {
      if (this.#isClosed) return;
      if (header.type === "renewed") return this.#extend(header.number);
      if (header.type === "close") return this.#close(header.message, header.code);
      if (header.type === "part") return this.#collect(body);
      if (header.type === "attached") this.#hold(header);
      if (header.type === "run") longestTakeoverMs = Math.max(longestTakeoverMs, header.takeover_ms ?? 0);
      const hasParts = id !== 0n && this.#parts.length > 0;
      this.#pass([id, header, contentType, hasParts ? Buffer.concat([...this.#parts.splice(0), body]) : body]);
    });
    dial.port.on("message", (bytes: Uint8Array | null) => {
      if (this.#isClosed) return;
      if (bytes !== null && this.#pacer) return this.#pacer.send(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length));
      if (bytes !== null) return void this.#socket.write(bytes);
      this.#socket.end();
      this.#failAfter(CLOSE_TIMEOUT_MS);
    });
  }

  #write(header: object): void {
    if (!this.#socket.writableEnded) this.#socket.write(frameHead(0n, header));
  }

  #collect(part: Buffer): void {
    this.#parts.push(part);
    this.#partCount += 1;
    if (this.#leaseMs > 0) this.#renew();
  }

  #attach(): void {
    this.#socket.setNoDelay();
    this.#failAfter(ATTACH_TIMEOUT_MS);
    this.#sent.set(0, { atMs: monotonicMs(), position: 0 });
    this.#write(this.dial.attach);
  }

  /** An embedded cluster grants no lease, so that a breakpoint ends nothing. */
  #hold({ lease_ms: leaseMs, parts }: Attached): void {
    if (this.#socket.writableEnded) return;
    clearTimeout(this.#timer);
    if (leaseMs === 0) return;
    this.#leaseMs = leaseMs;
    if (parts) this.#pacer = new Pacer((bytes) => this.#socket.write(bytes), () => this.#renew());
    leased.add(this);
    this.#extend(0);
    this.#timer = setInterval(() => this.#renew(), leaseMs / RENEWALS_PER_LEASE);
  }

  #renew(): void {
    if (this.#lease.isOver) return this.#close("its lease was not renewed in time", "expired");
    const now = monotonicMs();
    this.#sent.set((this.#renewals += 1), { atMs: now, position: this.#pacer?.mark() ?? 0 });
    this.#write({ type: "renew", number: this.#renewals, parts: this.#partCount });
    if (now - Math.max(Number(Atomics.load(heartbeat, 0)), this.#stallReportMs) < STALL_MS) return;
    // The agent would take the silence for a worker that does not read.
    this.#write({ type: "blocked", text: STALL_REPORT });
    this.#stallReportMs = now;
  }

  #extend(answered: number): void {
    const sent = this.#sent.get(answered);
    if (sent === undefined) return;
    this.#lease.extend(sent.atMs, this.#leaseMs);
    this.#pacer?.confirm(sent.position);
    for (const number of this.#sent.keys()) if (number <= answered) this.#sent.delete(number);
  }

  #pass(frame: Received): void {
    if (this.#received.push(frame) === 1) process.nextTick(() => this.dial.port.postMessage(this.#received.splice(0)));
  }

  #failAfter(ms: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#close(`${this.dial.address} does not answer`), ms);
  }

  #close(message: string, code?: string): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#lease.end();
    clearTimeout(this.#timer);
    this.#socket.destroy();
    this.#pass([0n, { type: "close", code, message }]);
    if (!leased.delete(this) || !this.dial.mayExit) return;
    if (code === "stopped") exitIfBlocked(heartbeat, 0);
    else if (leased.size === 0) exitIfBlocked(heartbeat, longestTakeoverMs);
  }
}

function open({ address, ca, cert, key }: Dial): Socket {
  const colon = address.lastIndexOf(":");
  const host = address.slice(0, colon).replace(/^\[|\]$/g, "");
  const port = Number(address.slice(colon + 1));
  if (ca === undefined) return connect({ host, port });
  // As on the nodes, a trusted CA need not be a root.
  const trust = { ca, cert, key, allowPartialTrustChain: true };
  return connectTls({ host, port, ...trust, minVersion: "TLSv1.3", servername: isIP(host) ? undefined : host });
}

parentPort?.on("message", (dial: Dial) => {
  try {
    new Line(dial);
  } catch (error) {
    dial.port.postMessage([[0n, { type: "close", message: String(error) }]]);
  }
});
