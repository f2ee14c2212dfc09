/** A test app for signals that one session sends to another, and for the heartbeats of steps. See `apps/posts.py`. */

import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

import { App, type Attempt, type Context, type RekindleError, heartbeat, lastHeartbeat, step } from "rekindle";

export const app = new App("posts-typescript", { evictAfter: 100 });

const crashOnce = step(
  "crash_once",
  (directory: string) => {
    if (existsSync(join(directory, "crashed"))) return;
    writeFileSync(join(directory, "crashed"), "");
    process.exit(1);
  },
  { idempotent: true },
);

function codeOf(call: Promise<unknown>): Promise<string> {
  return call.then(
    () => "no error",
    (error: unknown) => (error as RekindleError).code,
  );
}

app.workflow("pair", async (ctx: Context) => [await ctx.signal("add"), await ctx.signal("add")]);

app.workflow("parent", async (ctx: Context, directory: string) => {
  const child = await ctx.start("posts-typescript.pair");
  await child.send("add", 1);
  await crashOnce(directory);
  await ctx.sendSignal(child.id, "add", 2);
  const numbers = await child.result();
  const idle = await ctx.start("posts-typescript.pair");
  await idle.cancel();
  return [numbers, [await codeOf(idle.result()), await codeOf(ctx.sendSignal(child.id, "add", 3)), await codeOf(ctx.cancelChild(ctx.session))]];
});

async function stumble({ signal }: Attempt): Promise<number> {
  const last = lastHeartbeat<number>();
  if (last === undefined) {
    heartbeat(0);
    heartbeat(1);
    throw new Error("reset");
  }
  if (last < 2) {
    heartbeat(2);
    await setTimeout(3_600_000, undefined, { signal });
  }
  return last;
}

const survive = step(
  "survive",
  async (directory: string) => {
    if (lastHeartbeat() !== undefined) return lastHeartbeat();
    heartbeat({ row: 7 });
    while (!existsSync(join(directory, "kill"))) await setTimeout(10);
    return process.exit(1);
  },
  { idempotent: true },
);

app.workflow("export", async (ctx: Context, directory: string) => [
  await ctx.step("stumble", stumble, { idempotent: true, retry: 10, heartbeatTimeout: 100 }),
  await survive(directory),
]);
