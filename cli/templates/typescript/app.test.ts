/** These tests skip time, and `crash: "everywhere"` also crashes the workflow at every event. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { testing } from "rekindle";

import { checkout } from "./app.js";

const piano = { item: "piano", amount: 5000 };
// With `strictMocks`, a step that has no mock fails the test instead of running.
const options = { steps: { charge: () => "paid in the test" }, strictMocks: true, crash: "everywhere" };

test("a large order is charged after its approval", async () => {
  assert.equal(await testing.run(checkout, piano, { ...options, signals: { approve: true } }), "piano: paid in the test");
});

test("a large order is declined after three days without an approval", async () => {
  const report = await testing.simulate(checkout, piano, options);
  assert.equal(report.result, "piano: declined");
  assert.equal(report.elapsedMs, 3 * 24 * 3_600_000);
});
