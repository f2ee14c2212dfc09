import assert from "node:assert/strict";

import { maskSecrets } from "../src/masking.js";
import { PREFIX_BYTES, frameHead } from "../src/worker/transport/connection.js";
import { Agent, appOf, only } from "./agent.js";
import { test } from "./limit.js";

const KEY = "0a1b2c3d4e5f6g7h";
Object.assign(process.env, { MAIL_API_KEY: KEY, DATABASE_URL: "postgres://shop:correct-horse@db", KEYCLOAK_REALM: "production" });

const sent = (header: object): string => frameHead(1n, header).toString("utf8", PREFIX_BYTES);

test("only credentials are masked", () => {
  assert.equal(maskSecrets(`${KEY} correct-horse production Bearer ${"x".repeat(16)}`), "*** *** production Bearer ***");
});

test("a credential is masked in the header of a frame, even if a preview has cut it, but not in the body", async () => {
  const agent = new Agent(appOf((ctx) => ctx.step("load", () => ({ key: KEY }), { args: [KEY, ".".repeat(190) + KEY] })));
  const step = only(await agent.start(), "step");
  assert.doesNotMatch(sent({ type: "step", preview: step.preview }), /0a1b2c/);
  const { preview, payload } = only(await agent.send({ type: "run", request: 1 }), "complete");
  assert.deepEqual([preview, payload.body.toString()], ['{"key":"***"}', `{"key":"${KEY}"}`]);
  assert.equal(sent({ error: KEY, traceback: KEY, text: KEY }), '{"error":"***","traceback":"***","text":"***"}');
});
