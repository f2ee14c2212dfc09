/** Steps that count how many of them run at once. A step ends when the file that its gate names exists. */

import { appendFileSync, existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { App, Client, type Duration, StepTimeout, step } from "rekindle";


export const app = new App("capacity");
const running = new Set<object>();

/** Like a thread in Python, it ignores its signal. */
async function work(name: string, gate: string): Promise<void> {
  const token = {};
  appendFileSync("effects", `${name} ${process.pid} ${running.add(token).size}\n`);
  await setTimeout(20);
  while (!existsSync(gate.replace("PID", String(process.pid)))) await setTimeout(50);
  running.delete(token);
}

const nested = step("nested", () => work("nested", "."));
const undo = app.compensation("undo", () => work("undo", "."));

async function waitForJob(): Promise<void> {
  await nested();
  const client = new Client();
  const handle = await client.start(job, { gate: "." });
  await handle.result().finally(() => client.close());
}

const job = app.workflow("job", async (ctx, { gate, timeout }: { gate: string; timeout?: Duration }) => {
  try {
    await ctx.step("work", () => work("job", gate), { timeout });
    return true;
  } catch (error) {
    if (error instanceof StepTimeout) return false;
    throw error;
  }
});

app.workflow("parent", (ctx) => ctx.step("wait", waitForJob));

app.workflow("late", async (ctx) => {
  try {
    await ctx.step("work", () => work("late", "gate"), { timeout: "100ms", compensate: undo });
  } catch (error) {
    if (!(error instanceof StepTimeout)) throw error;
  }
  await ctx.step("next", () => work("next", "."));
});

app.workflow("saga", async (ctx) => {
  await ctx.step("work", () => work("saga", "."), { compensate: undo });
  await ctx.sleep("1h");
});
