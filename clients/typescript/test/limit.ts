/** Gives every test a time limit. Node 18 has no `--test-timeout`. */

import { test as unlimited } from "node:test";

const TEST_TIMEOUT_MS = 120_000;

export function test(name: string, run: () => unknown): void {
  void unlimited(name, { timeout: TEST_TIMEOUT_MS }, async () => void (await run()));
}
