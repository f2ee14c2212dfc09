/** An app whose step is named by the variable `STEP`. `node released.mjs replay` replays the directory `sessions`. */

import { appendFileSync } from "node:fs";

import { App, step, testing } from "rekindle";

export const app = new App("released", { evictAfter: "50ms" });
const name = process.env["STEP"] ?? "";
const charge = step(name, () => appendFileSync("effects", `${name}\n`));

app.workflow("order", async (ctx) => {
  await charge();
  await ctx.signal("ship");
});

async function replay() {
  try {
    return await testing.replay(app, "sessions");
  } catch (error) {
    if (!(error instanceof testing.ReplayMismatch)) throw error;
    process.exitCode = 1;
    return error.report;
  }
}

if (process.argv[2] === "replay") void replay().then((report) => console.log(JSON.stringify(report)));
