/** The bank's tests, which need none of the shop's code: `rekindle test bank/bank.test.ts`. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { testing } from "rekindle";

import { app } from "./bank.js";

/** The bank's messages to a shop that asks for this amount. */
async function answers(cents: number): Promise<unknown[]> {
  const play = { shop: { authorize: cents, ship: "book" }, warehouse: { shipped: "parcel" } };
  const { received } = await testing.simulate(app, undefined, { play, explore: true, crash: "everywhere" });
  return (received["shop"] ?? []).filter(({ sender }) => sender === "bank").map(({ label, payload }) => payload ?? label);
}

test("an amount within the limit is authorized and debited", async () => {
  assert.deepEqual(await answers(990), ["authorized", "paid 990"]);
});

test("a larger one is declined", async () => {
  assert.deepEqual(await answers(100_001), ["declined"]);
});
