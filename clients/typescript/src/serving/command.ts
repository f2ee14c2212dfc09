/** `rekindle worker APP_FILE`. */

import { Socket } from "node:net";
import { parseArgs } from "node:util";

import type { App } from "../app.js";
import { serve } from "./serve.js";
import { serveTrials } from "./trial.js";

/** Serves the app until SIGTERM or SIGINT. */
export async function runWorker(app: App, args: string[]): Promise<void> {
  const text = { type: "string" } as const;
  const { values } = parseArgs({ args, options: { version: text, grace: text, role: { ...text, multiple: true }, trial: { type: "boolean" } } });
  const { version, grace, role: roles } = values as { version?: string; grace?: string; role?: string[] };
  if (values["trial"]) {
    // `rekindle worker --check` takes the place of the cluster, on standard input.
    const socket = new Socket({ fd: 0, readable: true, writable: true });
    await serveTrials(app, socket, socket, { roles });
    process.exit(0);
  }
  const serving = await serve(app, { version, grace, roles }, true);
  const signalled = new Promise((resolve) => process.once("SIGTERM", resolve).once("SIGINT", resolve));
  console.error(`serving app ${app.name}`);
  await signalled;
  await serving.close();
  // The app may have opened connections.
  process.exit(0);
}
