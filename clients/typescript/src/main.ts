/** Implements the commands `serve`, `worker`, `test` and `describe`, which the `rekindle` binary and agents run for a compiled app file. */

import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";

import { App } from "./app.js";
import { traceback } from "./describe.js";
import { AppError, RekindleError, UsageError } from "./errors.js";
import { runWorker } from "./serving/command.js";
import { runTest } from "./testing/command.js";
import { serve } from "./worker/process.js";
import { endDeclarations } from "./worker/steps/declarations.js";

async function load(file: string): Promise<App> {
  const module = (await import(pathToFileURL(resolve(file)).href)) as { default?: object };
  endDeclarations();
  // The exports of a CommonJS module are its default export.
  const exported: unknown[] = [...Object.values(module), ...Object.values(module.default ?? {})];
  const [app, other] = new Set(exported.filter((value): value is App => value instanceof App).map((it) => it.parent ?? it));
  if (app === undefined) throw new AppError('the file exports no app: add `export const app = new App("name")`');
  if (other !== undefined)
    throw new AppError(`the file exports the apps ${app.name} and ${other.name}: give each its own file`);
  return app;
}

/** Loads the files of several services. Each project may have its own copy of this package, and all get the running one. */
async function loadServices(file: string, services: string[]): Promise<App[]> {
  for (const service of services) {
    const own = createRequire(resolve(file));
    own("rekindle");
    own.cache[createRequire(resolve(service)).resolve("rekindle")] = own.cache[own.resolve("rekindle")];
  }
  // The first `load` ends the declarations of steps.
  for (const each of [file, ...services]) await import(pathToFileURL(resolve(each)).href);
  return Promise.all([file, ...services].map(load));
}

async function main([command, file, ...rest]: string[]): Promise<void> {
  const [out, ...worker] = rest;
  if (command === "serve" && file !== undefined) return runWorker(await load(file), rest);
  if (command === "test" && file !== undefined) {
    if (/[._-](test|spec)\.[cm]?js$/.test(file)) return void (await import(pathToFileURL(resolve(file)).href));
    return runTest(out ?? "", (services) => loadServices(file, services));
  }
  if (command === "worker" && file !== undefined) return serve(await load(file));
  if (command !== "describe" || file === undefined || out === undefined) {
    throw new UsageError("usage: main.js serve FILE [--version VERSION] [--role ROLE]... [--grace DURATION] [--health ADDRESS]");
  }
  const app = await load(file);
  writeFileSync(out, JSON.stringify(app.manifest(worker)));
  // The app may have opened connections while it loaded.
  process.exit(0);
}

main(process.argv.slice(2)).catch((error: unknown) => {
  console.error(`error: ${error instanceof RekindleError ? error.message : traceback(error)}`);
  process.exit(1);
});
