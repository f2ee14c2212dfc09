/** Implements `rekindle worker APP_FILE`, which serves an app as an attached worker until SIGTERM or SIGINT. */

import { Socket } from "node:net";
import { parseArgs } from "node:util";

import type { App } from "../app.js";
import { listenForProbes } from "./health.js";
import { serve } from "./serve.js";
import type { Service } from "./service.js";
import { serveTrials } from "./trial.js";

/** Serves the app until SIGTERM or SIGINT. */
export async function runWorker(app: App, args: string[]): Promise<void> {
  const text = { type: "string" } as const;
  const texts = { version: text, grace: text, health: text, "max-steps": text };
  const options = { ...texts, role: { ...text, multiple: true }, trial: { type: "boolean" } } as const;
  const { values } = parseArgs({ args, options });
  const { version, grace, health, role: roles } = values as { version?: string; grace?: string; health?: string; role?: string[] };
  if (values["trial"]) {
    // `rekindle worker --check` takes the place of the cluster, on standard input.
    const socket = new Socket({ fd: 0, readable: true, writable: true });
    await serveTrials(app, socket, socket, { roles });
    process.exit(0);
  }
  const address = health || process.env["REKINDLE_HEALTH"];
  const bound = values["max-steps"] || process.env["REKINDLE_MAX_STEPS"];
  const maxSteps = bound ? Number(bound) : undefined;
  let service: Service | undefined;
  if (address) await listenForProbes(address, () => (service ? service.problem : "the worker is not running"));
  const serving = await serve(app, { version, grace, roles, maxSteps }, (created) => (service = created));
  const signalled = new Promise((resolve) => process.once("SIGTERM", resolve).once("SIGINT", resolve));
  console.error(`serving app ${app.name}`);
  await signalled;
  await serving.close();
  // The app may have opened connections.
  process.exit(0);
}
