/** An attached worker whose agent, a mock on loopback, stops answering. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { NO_VALUE } from "../src/codecs/envelope.js";
import { NotExecuted } from "../src/index.js";
import { readProtocols } from "../src/manifest.js";
import { Attachment } from "../src/serving/attachment.js";
import { AttemptTable } from "../src/serving/attempts.js";
import { SocketThread } from "../src/serving/thread.js";
import { Host } from "../src/worker/host.js";
import { Answer } from "../src/worker/transport/answer.js";
import { frameWriter } from "../src/worker/transport/connection.js";
import { LEDGER, appOf } from "./agent.js";
import { test } from "./limit.js";

test("a connection ends by itself when its lease is not renewed", async () => {
  const server = createServer((socket) => {
    socket.on("error", () => undefined);
    socket.once("data", () => frameWriter<object>(socket)(0n, { type: "attached", connection: "c", lease_ms: 50 }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const dial = { address: `127.0.0.1:${(server.address() as AddressInfo).port}`, ca: undefined, attach: {}, mayExit: false };
  const thread = new SocketThread();
  const { code } = await new Attachment(appOf(async () => 0), {}, thread, dial, new AttemptTable()).closed.promise;
  await thread.stop();
  server.close();
  assert.equal(code, "expired");
});

test("a step does not start if the lease has ended since it was granted", async () => {
  const calls: string[] = [];
  const unknown = (): never => {
    calls.push("lookup");
    throw new NotExecuted();
  };
  const ended = new Answer<unknown>();
  const app = appOf((ctx) => ctx.step("charge", () => calls.push("charge"), { unknown }));
  const host = new Host(app, () => undefined, { isFenced: () => calls.length > 0, track: (ending) => ended.resolve(ending) });
  host.receive(1n, { type: "start", session: "s", generation: 1, role: "a", incarnation: 1, seed: "", now: 0, ledger: LEDGER }, NO_VALUE);
  host.receive(1n, { type: "run", request: 1, unknown: true, lookup: true }, NO_VALUE);
  await ended.promise;
  assert.deepEqual(calls, ["lookup"]);
});

test("a registration carries the modules that a protocol imports", () => {
  const directory = mkdtempSync(join(tmpdir(), "protocols-"));
  const texts = { "a/Main.scr": "module a.Main;\r\nimport Pay as P; // import Unused;", "Pay.scr": "import a.Main;" };
  mkdirSync(join(directory, "a"));
  for (const encoding of ["utf8", "utf16le"] as const) {
    for (const [name, text] of Object.entries({ ...texts, "Unused.scr": "" })) writeFileSync(join(directory, name), `\ufeff${text}`, encoding);
    assert.deepEqual(readProtocols({ protocol: "a/Main.scr" }, directory), texts);
  }
  rmSync(directory, { recursive: true });
});
