/** A test app for role families, child sessions, and the branches that the runtime takes, such as `on failure`. See `apps/families.py`. */

import { App, type Context, type Failure, SessionFailed } from "rekindle";

import { Job } from "./job.js";

export const app = new App("families-typescript", { protocol: "families.scr" });

async function main(ctx: Context, job: Job): Promise<unknown> {
  await ctx.send("member[*]", "question", 10);
  const answers = (await ctx.gather("member")).map(({ payload }) => payload);
  job.crashPoint("gathered");
  await ctx.dispatch("member", job.value as string[]);
  const rows = (await ctx.receive("sink")).payload;
  await ctx.send("person", "ask");
  const decision = (await ctx.receive("person")).label;

  const child = await ctx.call("scenarios-python", job.child("steps"), { key: "steps" });
  const doomed = await ctx.start("scenarios-python", job.child("saga", "fail"), { key: "saga" });
  job.crashPoint("started");
  const reason = await doomed
    .result()
    .catch((error) => (error instanceof SessionFailed ? error.reason : Promise.reject(error)));
  return { answers, rows, decision, child, doomed: [doomed.id, reason] };
}

async function member(ctx: Context, job: Job): Promise<void> {
  const question = (await ctx.receive<number>("main")).payload;
  if (ctx.index === 2) job.crashPoint("member");
  if (ctx.recovery !== undefined) job.firstTime(`recovered-${ctx.recovery.reason}`);
  await ctx.send("main", "answer", [question * ctx.index, ctx.size()]);
  for (;;) {
    const { label, payload } = await ctx.receive<string>("main");
    if (label === "stop") return ctx.send("sink", "stop");
    const row = await ctx.step("effect", () => job.record(payload));
    if (row === "poison") throw new Error("poisoned");
    await ctx.send("sink", "row", row);
    await ctx.send("main", "ready");
  }
}

async function sink(ctx: Context, job: Job): Promise<void> {
  const rows = [];
  for await (const { label, payload } of ctx.collect("member")) {
    if (label === "row") {
      rows.push(payload);
      job.crashPoint("sink");
    } else if (label === "failed") {
      rows.push(`failed ${String((payload as Failure).message?.payload)}`);
    }
  }
  await ctx.send("main", "rows", rows.sort());
}

app.role("main", main, { input: Job });
app.role("member", member, { input: Job, count: 2 });
app.role("sink", sink, { input: Job });
app.external("person");
