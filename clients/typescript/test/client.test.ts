/** The client against nodes that fail in chosen ways. conformance/ runs it against a real cluster. */

import assert from "node:assert/strict";
import { once } from "node:events";
import http2, { type IncomingHttpHeaders, type ServerHttp2Stream, type Settings, createServer } from "node:http2";
import net, { type AddressInfo } from "node:net";
import { mock } from "node:test";

import { type Fields, Reply, encodeMessage } from "../src/client/protobuf.js";
import { resolveSettings } from "../src/client/settings.js";
import { Client, Forbidden, InvalidRequest, QueueFull, Timeout, Unavailable, UsageError } from "../src/index.js";
import { test } from "./limit.js";

for (const name of Object.keys(process.env)) if (name.startsWith("REKINDLE_")) delete process.env[name];

type Handler = (stream: ServerHttp2Stream, request: Reply, headers: IncomingHttpHeaders) => void;

async function node(handle: Handler, settings: Settings = {}): Promise<string> {
  const server = createServer({ settings }).unref();
  server.on("session", (session) => session.unref());
  server.on("stream", (stream, headers) => {
    stream.on("error", () => undefined);
    const chunks: Buffer[] = [];
    stream.on("data", (chunk: Buffer) => chunks.push(chunk));
    stream.on("end", () => handle(stream, new Reply(Buffer.concat(chunks).subarray(5)), headers));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

function reply(stream: ServerHttp2Stream, messages: Fields[], status = 0): void {
  stream.respond({ ":status": 200 }, { waitForTrailers: true });
  stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": status }));
  for (const body of messages.map(encodeMessage))
    stream.write(Buffer.concat([Buffer.from([0, 0, 0, 0, body.length]), body]));
  stream.end();
}

function reject(stream: ServerHttp2Stream, reason: string, leader?: string): void {
  const info = {
    1: "type.googleapis.com/google.rpc.ErrorInfo",
    2: { 1: reason, 3: { 1: "leader_endpoint", 2: leader } },
  };
  const retry = { 1: "type.googleapis.com/google.rpc.RetryInfo", 2: { 1: { 2: 5_000_000 } } };
  const details = encodeMessage({ 3: [info, retry] }).toString("base64");
  stream.respond(
    { "grpc-status": 9, "grpc-message": "caf%C3%A9", "grpc-status-details-bin": details },
    { endStream: true },
  );
}

test("a call passes a broken node and a follower, with one request id and its token", async () => {
  const seen: string[] = [];
  const recording = (handle: Handler): Promise<string> =>
    node((stream, request, headers) => {
      seen.push(`${headers.authorization} ${request.bytes(1).toString("hex")}`);
      handle(stream, request, headers);
    });
  const leader = await recording((stream) => reply(stream, [{}]));
  const broken = await recording((stream) => stream.session?.destroy());
  const follower = await recording((stream) => reject(stream, "NOT_LEADER", leader));
  await new Client({ endpoints: [broken, follower], token: "t0" }).session("s").signal("a", "b");
  assert.match(seen[0] ?? "", /^Bearer t0 [\da-f]{32}$/);
  assert.ok(seen.length > 1 && new Set(seen).size === 1);
});

test("outputs continue after the last one that a failed node sent", async () => {
  const output = (number: number): Fields => ({ 1: number, 2: { 1: "application/json", 2: String(number) } });
  const endpoints = await node((stream, request) => {
    const after = request.number(3);
    reply(stream, [output(after + 1), output(after + 2)], after === 0 ? 14 : 0);
  });
  const values = [];
  for await (const value of new Client({ endpoints }).session("s").outputs()) values.push(value);
  assert.deepEqual(values, [1, 2, 3, 4]);
});

test("each scheme of TLS turns it on", () => {
  for (const scheme of ["https", "grpcs", "grpc+tls"]) {
    const { endpoints, tls } = resolveSettings({ endpoints: `${scheme}://node:7101` });
    assert.deepEqual([endpoints, tls !== undefined], [["node:7101"], true]);
  }
});

test("errors are typed", async () => {
  const full = new Client({ endpoints: await node((stream) => reject(stream, "QUEUE_FULL")) });
  await assert.rejects(full.start("a"), QueueFull);
  await assert.rejects(full.start("a"), { code: "QUEUE_FULL", message: "café", retryAfterMs: 5 });
  const silent = new Client({ endpoints: await node(() => undefined), timeout: 20 });
  await assert.rejects(silent.start("a"), Unavailable);
  await assert.rejects(silent.session("s").result({ timeout: 20 }), Timeout);
  const mute = net.createServer((socket) => socket.unref()).unref();
  await once(mute.listen(0, "127.0.0.1"), "listening");
  const unanswered = new Client({ endpoints: `127.0.0.1:${(mute.address() as AddressInfo).port}` });
  await Promise.all(Array.from({ length: 20 }, () => assert.rejects(unanswered.session("s").result({ timeout: 20 }), Timeout)));
  unanswered.close();
  silent.close();
  await assert.rejects(silent.start("a"), /closed/);
  assert.throws(() => new Client({ endpoints: "nowhere" }), InvalidRequest);
  const misspelt: object = { label: { tenant: "ada" } };
  await assert.rejects(new Client({ endpoints: "127.0.0.1:1" }).list(misspelt).next(), /`list` has no option `label`/);
  assert.throws(() => new Client({ token: "a\nb" }), /does not hold a token/);
});

test("a refusal just before the timeout is not hidden by a further attempt", async () => {
  let calls = 0;
  const endpoints = await node((stream) => reject(stream, ++calls === 1 ? "DISK_FULL" : "INVALID"));
  const clock = mock.method(performance, "now", () => (calls ? 59_900 : 0));
  try {
    await assert.rejects(new Client({ endpoints, timeout: 60_000 }).start("a"), { code: "DISK_FULL" });
  } finally {
    clock.mock.restore();
  }
});

test("a refused `signal` names `send`", async () => {
  const handle = new Client({ endpoints: await node((stream) => reject(stream, "INVALID")) }).session("s");
  for (const label of ["yes", true, undefined])
    await assert.rejects(handle.signal("approve", label as string), { code: "INVALID", message: /call `handle\.send/ });
});

test("a proxy's refusal is reported, and its outage is retried", async () => {
  const statuses = [503, 403, 413];
  const endpoints = await node((stream) => {
    stream.respond({ ":status": statuses.shift() });
    stream.end(Buffer.alloc(9));
  });
  await assert.rejects(new Client({ endpoints }).session("s").cancel(), (error) => error instanceof Forbidden && error.message.includes("403"));
  await assert.rejects(new Client({ endpoints }).session("s").cancel(), { code: "LIMIT" });
  assert.deepEqual(statuses, []);
});

test("waits do not hold up other calls behind a proxy with few streams", async () => {
  const calls = 130;
  const open = new Set<ServerHttp2Stream>();
  const answerAll: Handler = (stream) => {
    open.add(stream.once("close", () => open.delete(stream)));
    if (open.size === calls) for (const each of open) reply(each, [{}]);
  };
  const client = new Client({ endpoints: await node(answerAll, { maxConcurrentStreams: 32 }) });
  await Promise.all(Array.from({ length: calls }, () => client.session("s").upgrade()));
});

test("a connection without further stream ids is replaced", async () => {
  const { connect } = http2;
  const sessions: http2.ClientHttp2Session[] = [];
  const handle = new Client({ endpoints: await node((stream) => reply(stream, [{}])) }).session("s");
  http2.connect = ((...values: Parameters<typeof connect>) => sessions[sessions.push(connect(...values)) - 1]) as typeof connect;
  await handle.cancel();
  (sessions[0] as unknown as { setNextStreamID(id: number): void }).setNextStreamID(2 ** 31 - 1);
  for (let count = 0; count < 3; count += 1) await handle.cancel();
  http2.connect = connect;
  assert.deepEqual(sessions.map(({ destroyed }) => destroyed), [true, false]);
});

test("`close` ends a wait on a connection that takes no new calls", async () => {
  let isDraining = (): void => undefined;
  const endpoints = await node((stream, _request, headers) => {
    if (!headers[":path"]?.endsWith("Wait")) return reply(stream, [{}]);
    stream.session?.goaway();
    stream.session?.ping(() => isDraining());
  });
  const client = new Client({ endpoints });
  const waiting = client.session("s").result();
  await new Promise<void>((resolve) => (isDraining = resolve));
  await client.session("s").cancel();
  client.close();
  await assert.rejects(waiting, UsageError);
});

test("a range ends even if the node ignores that", async () => {
  const endpoints = await node((stream) => reply(stream, [{ 1: [3000, 2000, 1999].map((ms) => ({ 1: String(ms), 6: ms })) }]));
  const ids = [];
  for await (const { id } of new Client({ endpoints }).list({ until: new Date(2000) })) ids.push(id);
  assert.deepEqual(ids, ["1999"]);
});
