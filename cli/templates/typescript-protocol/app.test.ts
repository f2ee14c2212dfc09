/** Each test crashes every role at every event, and compares the results. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { testing } from "rekindle";

import { CardDeclined, app } from "./app.js";

// With `strictMocks`, a step that has no mock fails the test instead of running.
const run = (charge: () => string) =>
  testing.run(app, { item: "book", amount: 42 }, { steps: { charge }, strictMocks: true, crash: "everywhere" });

test("the card is charged", async () => {
  assert.equal(await run(() => "paid in the test"), "book: paid in the test");
});

test("the shop learns that the card was declined", async () => {
  const decline = () => {
    throw new CardDeclined("over the limit");
  };
  assert.equal(await run(decline), "book: declined");
});
