/** The worker's layers import only downwards, and import cycles stay small. Type-only imports count. */

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";

import { test } from "./limit.js";

const PACKAGE = join(__dirname, "../..");
/** Lowest first. */
const LAYERS = ["worker/transport", "worker/matching", "worker/replay", "worker/steps", "worker/calls", "worker"];
const MAX_CYCLE_FILES = 5;
const RELATIVE_IMPORT = /\b(?:from|import|require)\s*\(?\s*["'](\.[^"']*?)(?:\.js)?["']/g;

/** The files that each file imports, by their paths below `src`. */
type Graph = Map<string, string[]>;

function filesBelow(root: string, directory = "."): string[] {
  return readdirSync(join(root, directory), { withFileTypes: true }).flatMap((entry) => {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) return filesBelow(root, path);
    return path.endsWith(".ts") ? [path] : [];
  });
}

/** @param planted Code to append to some files. */
function importGraph(planted: Record<string, string> = {}): Graph {
  const graph: Graph = new Map();
  for (const file of filesBelow(join(PACKAGE, "src"))) {
    const code = readFileSync(join(PACKAGE, "src", file), "utf8") + (planted[file] ?? "");
    const imported = [...code.matchAll(RELATIVE_IMPORT)].map(([, path]) => join(dirname(file), `${path}.ts`));
    graph.set(file, imported);
  }
  for (const file of [...graph.values()].flat()) assert.ok(graph.has(file), `${file} does not exist`);
  return graph;
}

function upwardImports(graph: Graph): string[] {
  const layer = (file: string): number => LAYERS.indexOf(dirname(file));
  return [...graph].flatMap(([file, imported]) => {
    if (!file.startsWith("worker/")) return [];
    assert.ok(layer(file) >= 0, `${file} is in no layer`);
    return imported.filter((target) => layer(target) > layer(file)).map((target) => `${file} imports ${target}`);
  });
}

function reachable(graph: Graph, start: string): Set<string> {
  const found = new Set([start]);
  for (const file of found) for (const target of graph.get(file) ?? []) found.add(target);
  return found;
}

/** The files of the strongly connected components that exceed the bound. */
function filesInLargeCycles(graph: Graph): string[] {
  return [...graph.keys()].filter((file) => {
    const cycle = [...reachable(graph, file)].filter((other) => reachable(graph, other).has(file));
    return cycle.length > MAX_CYCLE_FILES;
  });
}

test("no layer of the worker imports a higher one", () => {
  assert.deepEqual(upwardImports(importGraph()), []);
});

test(`no import cycle has more than ${MAX_CYCLE_FILES} files`, () => {
  assert.deepEqual(filesInLargeCycles(importGraph()), []);
});

test("a planted upward import fails both checks, however it is written", () => {
  const file = "worker/transport/link.ts";
  for (const code of [
    'import { Step } from "../steps/step.js";',
    'import type {\n  Step,\n} from "../steps/step.js";',
    'import "../steps/step.js";',
    'export * from "../steps/step.js";',
    'type Step = import("../steps/step.js").Step;',
    "require('../steps/step');",
  ]) {
    const graph = importGraph({ [file]: code });
    assert.deepEqual(upwardImports(graph), [`${file} imports worker/steps/step.ts`], code);
    assert.ok(filesInLargeCycles(graph).includes(file), code);
  }
});

test("every test file uses the time limit", () => {
  for (const file of filesBelow(PACKAGE, "test").filter((path) => path.endsWith(".test.ts"))) {
    assert.match(readFileSync(join(PACKAGE, file), "utf8"), /^import \{ test \} from "[./]+limit\.js";$/m, file);
  }
});

test("only these files use stack traces, source text, the inspector or patches", () => {
  const uses: [RegExp, string][] = [
    [/\.stack\b|StackTrace/, "codecs/failures manifest source/sites worker/steps/watchdog"],
    [/\bcallSite\(/, "source/sites worker/matching/landmarks"],
    [
      /Function\.prototype\.toString|\b(textOf|shapeOf|parametersOf|sourceFile)\(|String\((run|fn)\)/,
      "app source/files source/sites source/text testing/mocks worker/steps/captures worker/steps/compensations worker/steps/released worker/steps/signing",
    ],
    [/"node:inspector"/, "serving/blockage serving/service worker/steps/attempt worker/steps/inspector worker/steps/watchdog"],
    [
      /defineProperty\(globalThis|Reflect\.set\(Promise|Symbol\.hasInstance|\b(console|Error|Promise|Date|globalThis)(\.[\w.]+|\[\w+\]) = |"unhandledRejection"/,
      "codecs/subclasses source/sites testing/command worker/interception worker/process worker/rejections worker/steps/inspector worker/steps/losses worker/steps/watchdog",
    ],
  ];
  const files = filesBelow(join(PACKAGE, "src")).sort();
  for (const [pattern, allowed] of uses) {
    const found = files.filter((file) => pattern.test(readFileSync(join(PACKAGE, "src", file), "utf8")));
    assert.equal(found.join(" ").replaceAll(".ts", ""), allowed, String(pattern));
  }
});
