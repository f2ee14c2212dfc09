/** A nondeterministic role in TypeScript. See `test_nondeterminism.py`. */

import { appendFileSync, existsSync, writeFileSync } from "node:fs";

import { App, type Context } from "rekindle";


export const app = new App("rollbacks-typescript", { protocol: "rollbacks.scr", onOrphan: "report" });

interface Job {
  directory: string;
}

function release({ directory, draw }: Job & { draw: number }): void {
  appendFileSync(`${directory}/effects`, `release ${draw}\n`);
}

async function main(ctx: Context, { directory }: Job): Promise<number[]> {
  const draws = (ctx.restored as number[] | undefined) ?? [];
  while (draws.length < 3) {
    await ctx.checkpoint(draws);
    const draw = Math.floor(Math.random() * 2 ** 32);
    await ctx.send("booker", "draw", draw);
    await ctx.receive("booker");
    if (draws.length === 1 && !existsSync(`${directory}/crash-main`)) {
      writeFileSync(`${directory}/crash-main`, "");
      throw new Error("crash");
    }
    draws.push(draw);
  }
  await ctx.send("booker", "stop");
  return draws;
}

async function booker(ctx: Context, { directory }: Job): Promise<void> {
  const note = (line: string): void => appendFileSync(`${directory}/effects`, `${line}\n`);
  for (let round = 0; ; round++) {
    const { label, payload: draw } = await ctx.receive<number>("main");
    if (label === "stop") return;
    await ctx.step(
      "reserve",
      ({ idempotencyKey }) => {
        note(`reserve ${draw} ${idempotencyKey}`);
        return { directory, draw };
      },
      { compensate: release },
    );
    await ctx.step("mail", () => note(`mail ${round}`), { args: round });
    await ctx.send("main", "booked");
  }
}

app.compensation("release", release);
app.role("main", main, { deterministic: false });
app.role("booker", booker);
