import assert from "node:assert/strict";
import { PassThrough } from "node:stream";
import { setImmediate } from "node:timers/promises";

import * as exact from "../src/codecs/exact.js";
import * as failures from "../src/codecs/failures.js";
import * as plain from "../src/codecs/plain.js";
import { milliseconds } from "../src/durations.js";
import { App, NdArray, PayloadError, TerminalError } from "../src/index.js";
import { RetryPolicy } from "../src/retry.js";
import { frameWriter, readFrames } from "../src/worker/transport/connection.js";
import { test } from "./limit.js";

const BEYOND_JSON = {
  bytes: Buffer.from([0, 255]),
  numbers: [NaN, -Infinity, 2n ** 80n, -5n],
  vector: new Float32Array([1.5, 2]),
  matrix: new NdArray("<i2", [2, 1], new Int16Array([1, -2])),
};

test("plain values are JSON where they can be", () => {
  const { contentType, body } = plain.encode({ when: new Date(0), tags: new Set("a"), by: new Map([[1, 2]]) });
  assert.match(contentType, /^application\/json;/);
  assert.equal(body.toString(), '{"when":"1970-01-01T00:00:00.000Z","tags":["a"],"by":{"1":2}}');
  for (const value of [undefined, null, "\ud800", { $rk: 1 }, BEYOND_JSON]) {
    assert.deepEqual(plain.decode(plain.encode(value)), value);
  }
});

test("a value that would lose data is refused", () => {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  for (const value of [cycle, Promise.resolve(), { f: Date.now }, Symbol("s"), new Error("e")]) {
    assert.throws(() => plain.encode(value), PayloadError);
    assert.throws(() => exact.encode(value), PayloadError);
  }
  assert.throws(() => plain.encode({ $rk: Buffer.alloc(1) }), /reserved/);
  assert.throws(() => exact.encode([new (class Order {})()]), /`Order` would not come back the same/);
});

test("exact values come back equal and of the same type", () => {
  const keyed = new Map<unknown, unknown>([[new Date(1), new Set([undefined])]]);
  const odd: unknown[] = [{ $rk: ["date", 1] }, JSON.parse('{"__proto__": {"a": 1}}'), Object.create(null)];
  for (const value of [undefined, -0, BEYOND_JSON, keyed, odd, { a: undefined }, new Uint8Array([1]), new URL("a:b")]) {
    assert.deepEqual(exact.decode(exact.encode(value)), value);
  }
});

test("a recorded error keeps its class, properties and cause", () => {
  class Declined extends Error {
    readonly socket = new PassThrough();
    constructor(readonly cents: number) {
      super("declined", { cause: new RangeError("limit") });
    }
  }
  class OutOfStock extends TerminalError {}
  const { errors } = new App("a", { errors: [Declined] });
  const revive = (error: unknown): Error => failures.decode(failures.encode(error, false, errors), errors).error;
  const error = revive(new Declined(5));
  assert.ok(error instanceof Declined && error.cause instanceof RangeError);
  assert.deepEqual([error.message, error.cents, error.socket], ["declined", 5, undefined]);
  assert.ok(revive(new OutOfStock("none")) instanceof TerminalError);
  assert.equal(revive("just text").message, "'just text'");
});

test("frames are read however they are cut, and their headers are valid Unicode", async () => {
  const written = new PassThrough();
  const write = frameWriter(written);
  write(2n ** 63n, { type: "log", level: "info", text: "é\ud800" });
  write(2n, { type: "output" }, plain.encode([1]));
  await setImmediate();
  const bytes = written.read() as Buffer;
  for (let cut = 1; cut < bytes.length; cut++) {
    const [socket, frames] = [new PassThrough(), [] as unknown[]];
    readFrames(socket, (id, header, payload) => frames.push([id, header, plain.decode(payload)]));
    socket.emit("data", bytes.subarray(0, cut));
    socket.emit("data", bytes.subarray(cut));
    assert.deepEqual(frames, [
      [2n ** 63n, { type: "log", level: "info", text: "é\ufffd" }, undefined],
      [2n, { type: "output", content_type: "application/json" }, [1]],
    ]);
  }
});

test("durations and retry policies", () => {
  assert.deepEqual([0.2, -1, "1h 30m", "1.1s"].map(milliseconds), [1, 0, 5_400_000, 1100]);
  for (const bad of [NaN, "", "-5", "5 lightyears"]) assert.throws(() => milliseconds(bad), /not a duration/);
  const policy = new RetryPolicy({ on: RangeError, attempts: 3, max: 300 });
  assert.deepEqual(policy.backoff(true), { initial_ms: 100, max_ms: 300, factor: 2, jitter: true, pause_after: undefined });
  assert.ok(
    policy.allows(new RangeError(), 2) && !policy.allows(new RangeError(), 3) && !policy.allows(new Error(), 1),
  );
  assert.ok(!new RetryPolicy({ on: () => true }).allows(new TerminalError(), 1));
});

test("integers keep their digits and their types in ordinary JSON", () => {
  const value = { id: 616581622363398142n, count: 5n, size: 3, wei: 2 ** 60, text: '"616581622363398142', ratio: 0.1234567890123456 };
  const { contentType, body } = plain.encode(value);
  assert.match(contentType, /^application\/json;/);
  const text = '{"id":616581622363398142,"count":5,"size":3,"wei":1152921504606846976,"text":"\\"616581622363398142","ratio":0.1234567890123456}';
  assert.equal(body.toString(), text);
  assert.deepEqual(plain.decode({ contentType, body }), value);
  assert.deepEqual(plain.decode({ contentType: "application/json", body }), { ...value, count: 5, wei: 2n ** 60n });
  const irregular = Array.from({ length: 5000 }, (_, at) => ((at * at) % 4999 < 2500 ? BigInt(at) : 1e20));
  for (const other of [-(2n ** 70n), 2 ** 53, 2n ** 53n - 1n, 1e21, [Buffer.from("a"), 1n, 1e20], irregular]) {
    assert.deepEqual(plain.decode(plain.encode(other)), other);
  }
});
