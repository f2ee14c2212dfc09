/** Comments, moved lines and minified names change no replay. Each build of an app is a file of its own. */

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { decode } from "../src/codecs/plain.js";
import type { App } from "../src/index.js";
import { roleNames } from "../src/manifest.js";
import { Agent, type Frame, memosOf, only, resultOf, types } from "./agent.js";
import { test } from "./limit.js";

const DIRECTORY = mkdtempSync(join(tmpdir(), "rekindle-spelling-"));
const SDK = join(__dirname, "../src");
const MATCHING = { ledger: { matching: {} } };
let builds = 0;

process.on("exit", () => rmSync(DIRECTORY, { recursive: true }));

/** Loads an app with its own copy of the SDK, which knows as little of other builds as a new process. */
function build(body: string, head = "", options = "{}"): () => Agent {
  const file = join(DIRECTORY, `app${++builds}.js`);
  const role = `module.exports = new App("test", ${options}).role("a", async (ctx) => {${body}}, { checkpointEvery: 1 });`;
  writeFileSync(file, `const { App } = require(${JSON.stringify(join(SDK, "app.js"))}); ${head}\n${role}`);
  for (const path of Object.keys(require.cache)) if (path.startsWith(SDK) || path.endsWith("agent.js")) delete require.cache[path];
  const fresh = require("./agent.js") as { Agent: typeof Agent };
  return () => new fresh.Agent(require(file) as App);
}

/** Fires each timer at the time of its round. */
async function run(agent: Agent, checkpoint?: Frame, memos = {}): Promise<Frame[]> {
  if (checkpoint) await agent.send({ type: "restore", payload: checkpoint.payload });
  const frames = await agent.start({ ledger: { matching: { memos } }, now: checkpoint ? 99 : 0 });
  for (const frame of frames) {
    if (frame.type === "sleep") frames.push(...(await agent.send({ type: "fired", request: frame.request, now: parseInt(frame.key) + 1 })));
  }
  return frames;
}

function outputs(frames: readonly Frame[]): unknown[] {
  return frames.filter(({ type }) => type === "output").map(({ payload }) => decode(payload));
}

function minify(code: string, letters: string): string {
  const names = ["draw", "guarded", "batch", "began", "round", "own"];
  return names.reduce((text, name, at) => text.replaceAll(name, letters.charAt(at)), code).replace(/\s+/g, " ");
}

for (const draw of ["ctx.uuid()", "draw()"]) {
  for (const atEnd of [false, true]) {
    test(`draws survive a chain of rebuilds: ${JSON.stringify({ draw, atEnd })}`, async () => {
      const code = `
        const draw = () => ctx.uuid();
        const began = ctx.now();
        const guarded = ctx.restored === undefined ? ${draw} : "";
        if (guarded) await ctx.sleep(2);
        const batch = [${draw}, ctx.random()];
        for (let round = ctx.restored ?? 0; round < 9; round++) {
          ${atEnd ? "" : "await ctx.checkpoint(round);"}
          const own = [${draw}, ctx.now()];
          await ctx.output([began, batch, own]);
          await ctx.sleep(1);
          ${atEnd ? "await ctx.checkpoint(round + 1);" : ""}
        }`;
      let frames = await run(build(code)());
      const memos = memosOf(frames);
      for (const edited of [`// ctx.uuid()\n${code}`, `\n\n${code}`, minify(code, "abcdef"), minify(code, "fedcba"), code]) {
        const at = frames.findIndex(({ type }) => type === "checkpoint");
        const expected = outputs(frames.slice(at));
        frames = await run(build(edited)(), frames[at], memos);
        assert.deepEqual(outputs(frames), expected, edited);
      }
    });
  }
}

test("a restored role that repeats a call from before its loop stops at its line", async () => {
  const loops = ["await ctx.checkpoint(n); await ctx.sleep(1);", "await ctx.sleep(1); await ctx.checkpoint(n + 1);"];
  for (const loop of loops) {
    for (const call of ["ctx.sleep(1)", "ctx.sleep(2)", "ctx.output(1)"]) {
      const app = build(`\nawait ${call};\nfor (let n = ctx.restored ?? 0; n < 3; n++) { ${loop} }`);
      const checkpoint = (await run(app())).find(({ type }) => type === "checkpoint");
      assert.match(only(await run(app(), checkpoint), "failed").error, /repeats `ctx\.\w+` at app\d+\.js:3:/, call + loop);
    }
  }
});

test("a call before the loop may stand in for the one at its end", async () => {
  const app = build("await ctx.sleep(1); for (let n = ctx.restored ?? 0; n < 3; ) { await ctx.output(n); await ctx.checkpoint(++n); await ctx.sleep(1); }");
  const checkpoint = (await run(app())).find(({ type }) => type === "checkpoint");
  assert.deepEqual(outputs(await run(app(), checkpoint)), [1, 2]);
});

test("the record of a race keeps its key when its line moves", async () => {
  const race = async (head: string, memos = {}): Promise<Frame[]> => {
    const agent = build('void ctx.receive("b"); for (const _ of [1, 2]) await new Promise(setImmediate); await ctx.output(1);', head)();
    const frames = await agent.start({ ledger: { matching: { memos } } });
    while (!types(frames).includes("done")) frames.push(...(await agent.send()));
    return frames;
  };
  const first = await race("");
  assert.equal(only(await race("\n", memosOf(first)), "sleep").key, only(first, "sleep").key);
});

test("a recorded error has the right class in another build, or stops the replay", async () => {
  const replay = async (errors: string, ...names: [string, string][]): Promise<unknown> => {
    let frames: Frame[] = [];
    let payload: Frame["payload"] | undefined;
    for (const [one, two] of names) {
      const body = `return ctx.step("buy", () => { throw new ${one}(); }).catch((error) => [${two}, ${one}].map((it) => error instanceof it));`;
      const head = `class Base extends Error {} class ${one} extends Base {} class ${two} extends Base {}`;
      const agent = build(body, head, `{ errors: ${errors.replaceAll("ONE", one).replace("TWO", two)} }`)();
      await agent.start(MATCHING);
      payload ??= only(await agent.send({ type: "run", request: 1 }), "complete").payload;
      frames = await agent.send({ type: "result", request: 1, outcome: "error", order: 1, now: 0, payload });
    }
    return types(frames).includes("done") ? resultOf(frames) : /class `(\w+)`/.exec(only(frames, "failed").error)?.[1];
  };
  assert.deepEqual(await replay("{ Declined: ONE, Missing: TWO }", ["a", "b"], ["b", "a"]), [false, true]);
  for (const errors of ["[ONE, TWO]", "{ Base }"]) {
    assert.deepEqual(await replay(errors, ["a", "b"], ["a", "b"]), [false, true]);
    assert.deepEqual(await replay(errors, ["Declined", "Missing"], ["Declined", "Gone"]), [false, true]);
    assert.equal(await replay(errors, ["a", "b"], ["b", "a"]), "a");
  }
  assert.equal(await replay("{ ONE }", ["Declined", "b"], ["Refused", "b"]), "Declined");
  assert.deepEqual(await replay("{ ONE, Declined: ONE }", ["Declined", "b"], ["Refused", "b"]), [false, true]);
});

test("a role in any comment of a protocol does not count", () => {
  assert.deepEqual(roleNames("(* role a *) (*) role b\n/* role c */ global protocol P(role d) {} // role e"), ["d"]);
});
