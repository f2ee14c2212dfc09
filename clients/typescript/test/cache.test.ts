/** The cache of the compiled SDK. */

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, truncateSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { test } from "./limit.js";

type Files = Record<string, string>;
const { cached }: { cached: (key: string, build: () => Files) => Files } = require(join(__dirname, "../../bin/cache.js"));

test("the SDK is compiled again only if its inputs changed, or the cache is damaged or unwritable", async () => {
  const directory = mkdtempSync(join(tmpdir(), "rekindle-cache-"));
  const file = join(directory, "rekindle/typescript-sdk.json");
  let builds = 0;
  const get = (key: string) => cached(key, () => ({ build: String(++builds) }))["build"];
  try {
    process.env["XDG_CACHE_HOME"] = directory;
    assert.deepEqual(["a", "a", "b", "b"].map(get), ["1", "1", "2", "2"]);
    truncateSync(file, 5);
    assert.deepEqual(["b", "b"].map(get), ["3", "3"]);
    process.env["XDG_CACHE_HOME"] = file;
    assert.deepEqual(["b", "b"].map(get), ["4", "5"]);
  } finally {
    rmSync(directory, { recursive: true });
  }
});
