import assert from "node:assert/strict";

import { App, type Context } from "../src/index.js";
import { Agent, appOf, only } from "./agent.js";
import { test } from "./limit.js";

const role = (ctx: Context) => ctx.step("load", () => new Map([["a", 1]]), { args: ["ada", { ids: [1, 2] }] });

test("a step describes its arguments, and a result that is not JSON", async () => {
  const agent = new Agent(appOf(role));
  assert.equal(only(await agent.start(), "step").preview, "'ada', { ids: [ 1, 2 ] }");
  assert.equal(only(await agent.send({ type: "run", request: 1 }), "complete").preview, "Map(1) { 'a' => 1 }");
});

test("an app can keep its arguments out", async () => {
  const agent = new Agent(new App("test", { recordArguments: false }).role("a", role));
  assert.equal(only(await agent.start(), "step").preview, undefined);
});
