/** Drives the app `scenarios-typescript` with the TypeScript client. The argument is a scratch directory. */

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

import * as rekindle from "rekindle";

const client = new rekindle.Client();

/**
 * @param {string} scenario
 * @param {unknown} value
 * @param {rekindle.StartOptions} options
 */
async function start(scenario, value = null, options = {}) {
  const directory = mkdtempSync(join(process.argv[2] ?? "", "job-"));
  const handle = await client.start("scenarios-typescript", { scenario, directory, crash: "none", value }, options);
  return { handle, directory };
}

/**
 * @param {rekindle.Handle} handle
 * @param {rekindle.Status} status
 */
async function reaches(handle, status) {
  for (let info; ; await setTimeout(10)) if ((info = await handle.status()).status === status) return info;
}

/**
 * @template T
 * @param {AsyncIterable<T>} items
 */
async function all(items) {
  const collected = [];
  for await (const item of items) collected.push(item);
  return collected;
}

async function history() {
  const options = { id: "Order_17.a:é", labels: { client: "node" } };
  const { handle } = await start("steps", null, options);
  assert.deepEqual(await all(handle.outputs()), ["a", "b"]);
  assert.deepEqual(await handle.result(), ["a", "b"]);
  assert.deepEqual(await all(handle.outputs("main", { after: 1, follow: false })), ["b"]);
  assert.deepEqual([handle.created, (await start("steps", null, { ...options, reuse: "existing" })).handle.created], [true, false]);
  const again = (/** @type {unknown} */ input) => client.start("scenarios-typescript", input, options);
  const { input } = await handle.status();
  assert.equal((await again(input)).created, false);
  await assert.rejects(again("other"), (error) => error instanceof rekindle.InputMismatch && error.session.id === handle.id);
  const { status, steps, labels, finished } = await client.session(options.id).status();
  assert.deepEqual([status, steps.map(({ name }) => name), labels], ["completed", ["effect", "effect"], options.labels]);
  assert.ok(finished instanceof Date);
  const listed = await all(client.list({ labels, status: ["completed", "failed"], since: "1h" }));
  assert.deepEqual(listed.map(({ id }) => id), [options.id]);
  await assert.rejects(handle.signal("person", "answer"), rekindle.SessionEnded);
  await handle.delete();
  await assert.rejects(handle.result(), rekindle.UnknownSession);
  await assert.rejects(client.start("missing"), rekindle.UnknownApp);
}

async function signals() {
  const { handle } = await start("signals", { amount: 5 });
  const [question] = (await reaches(handle, "waiting")).questions;
  assert.deepEqual([question?.payload, question?.answers], [{ amount: 5 }, ["answer"]]);
  for (const timeout of [0, 20]) await assert.rejects(handle.result({ timeout }), rekindle.Timeout);
  await assert.rejects(handle.signal("person", "answer", "no", { question: 99 }), rekindle.StaleQuestion);
  const answer = Buffer.alloc(300_000, "abc");
  await handle.signal("person", "answer", answer, { question });
  assert.deepEqual(await handle.result(), answer);
}

async function repair() {
  const { handle, directory } = await start("signals", 5);
  while ((await handle.status()).steps.length === 0) await setTimeout(10);
  await assert.rejects(handle.rewind({ step: "effect", result: Buffer.alloc(1) }), rekindle.InvalidRequest);
  const { steps } = await handle.rewind({ step: "effect", result: null });
  assert.deepEqual(steps.map(({ name, fate }) => [name, fate]), [["effect", "supplied"]]);
  await handle.signal("person", "answer", "yes");
  assert.equal(await handle.result(), "yes");
  assert.deepEqual((await handle.status()).orphanedSteps, []);
  assert.equal(readFileSync(join(directory, "effects"), "utf8"), "reminded\n");
}

async function streams() {
  const { handle, directory } = await start("streams");
  const events = [];
  for await (const { value, retracted } of handle.stream()) {
    if (events.push(retracted || value) === 3) writeFileSync(join(directory, "finish"), "");
  }
  assert.deepEqual(events, ["token", true, "token"]);
  const merged = await all(handle.stream(undefined, { children: true }));
  assert.deepEqual(merged.map(({ session }) => session), [handle.id, handle.id, handle.id]);
}

async function control() {
  const { handle } = await start("saga");
  await reaches(handle, "waiting");
  await handle.pause();
  await assert.rejects(handle.result({ orPaused: true }), rekindle.SessionPaused);
  await handle.resume();
  await handle.cancel("changed my mind");
  await assert.rejects(handle.result(), { name: "SessionCancelled", reason: /changed my mind/ });
  const delayed = (await start("saga", null, { delay: "1h" })).handle;
  await reaches(delayed, "delayed");
  await delayed.terminate();
  await assert.rejects(delayed.result(), rekindle.SessionTerminated);
  await assert.rejects(client.setLimit("scenarios-typescript", "absent", { key: 7, rate: "5/m", burst: 2 }), /declares no limit `absent`/);
  await assert.rejects(client.setLimit("scenarios-typescript", "absent", { key: "", concurrent: 1 }), /is empty/);
  const failed = (await start("saga", "fail")).handle;
  await assert.rejects(failed.result(), rekindle.SessionFailed);
  while (!(await all(failed.logs())).some(({ text }) => text.includes("out of stock"))) await setTimeout(10);
}

async function erasure() {
  const labels = { tenant: "typescript" };
  const { handle } = await start("steps", null, { delay: "1h", labels });
  for (const options of [{}, { labels: {} }, { labels: { ...labels, region: undefined } }, { labels, terminate: true, dry_run: true }]) {
    await assert.rejects(client.erase(/** @type {rekindle.EraseOptions} */ (options)), rekindle.InvalidRequest);
  }
  await assert.rejects(client.erase({ labels }), rekindle.SessionLives);
  assert.deepEqual((await client.erase({ labels, terminate: true, dryRun: true })).sessions, [handle.id]);
  await reaches(handle, "delayed");
  const { sessions, confirmed, confirmedAt } = await client.erase({ labels, terminate: true });
  assert.deepEqual([sessions, confirmed, confirmedAt instanceof Date], [[handle.id], true, true]);
  await assert.rejects(handle.status(), rekindle.SessionErased);
}

async function schedules() {
  const { schedules } = client;
  const app = "scenarios-typescript";
  const input = { scenario: "steps", directory: mkdtempSync(join(process.argv[2] ?? "", "job-")), crash: "none", value: null };
  const labels = { owner: "typescript" };
  await assert.rejects(schedules.set(app, "leap", "often"), rekindle.InvalidRequest);
  await assert.rejects(schedules.set(app, "leap", "0 0 29 2 *", { maxLate: 0 }), rekindle.InvalidRequest);
  const created = await schedules.set(app, "leap", "0 0 29 2 *", { input, labels, key: 7, maxLate: "1h", overlap: "allow" });
  assert.deepEqual([created.input, created.key, created.maxLateMs, created.overlap, created.next?.getUTCDate()], [input, "7", 3_600_000, "allow", 29]);
  assert.deepEqual(await all(schedules.list({ labels })), [created]);
  await schedules.pause(app, "leap");
  assert.equal((await schedules.get(app, "leap"))?.paused, true);
  assert.equal((await reaches(client.session(await schedules.trigger(app, "leap")), "completed")).labels.owner, "typescript");
  await schedules.resume(app, "leap");
  assert.equal((await schedules.get(app, "leap"))?.paused, false);
  assert.deepEqual([await schedules.delete(app, "leap"), await schedules.delete(app, "leap"), await schedules.get(app, "leap")], [true, false, undefined]);
}

async function debounce() {
  const options = { key: "burst", priority: -2, debounce: "1h" };
  const first = (await start("steps", "first", options)).handle;
  const last = (await start("steps", "last", options)).handle;
  const { input, key, priority } = await first.status();
  assert.deepEqual([last.id, key, priority], [first.id, "burst", -2]);
  assert.match(JSON.stringify(input), /"value":"last"/);
  await first.terminate();
}

await Promise.all([debounce(), history(), signals(), repair(), streams(), control()]);
await erasure();
await schedules();
console.log("ok");
