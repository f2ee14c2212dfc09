/** Runs a worker process that an agent has started: hosts the app's roles until the agent closes the socket. */

import { Socket } from "node:net";
import { format } from "node:util";

import type { App } from "../app.js";
import { journalEdition } from "../editions.js";
import { UsageError } from "../errors.js";
import { Host } from "./host.js";
import { containRejections } from "./rejections.js";
import { scope } from "./steps/scope.js";
import { startWatchdog } from "./steps/watchdog.js";
import { frameWriter, readFrames } from "./transport/connection.js";

const LOG_LEVELS = [
  ["debug", "debug"],
  ["log", "info"],
  ["info", "info"],
  ["warn", "warning"],
  ["error", "error"],
] as const;

/** Hosts the roles of an app until the agent closes the socket. */
export async function serve(app: App): Promise<void> {
  const fd = process.env["REKINDLE_WORKER_FD"];
  if (!fd) throw new UsageError("only an agent can start a worker: use `rekindle run FILE` or `rekindle deploy FILE`");
  delete process.env["REKINDLE_WORKER_FD"];
  const role = process.env["REKINDLE_WORKER_ROLE"] ?? "";
  for (const each of [app, ...app.workflows.values()]) await each.roles.get(role)?.load?.();
  const socket = new Socket({ fd: Number(fd), readable: true, writable: true });
  // A step's timers and connections must not keep the process alive.
  socket.on("error", () => process.exit(0)).on("end", () => process.exit(0));
  const host = new Host(app, frameWriter(socket));
  readFrames(socket, (id, header, payload) => host.receive(id, header, payload));
  routeConsole();
  containRejections();
  host.write(0n, { type: "hello", protocol: 3, editions: { "": journalEdition() } });
  startWatchdog();
}

/** Sends what roles and steps print to their session's log. */
function routeConsole(): void {
  for (const [method, level] of LOG_LEVELS) {
    const print = console[method].bind(console);
    console[method] = (...values: unknown[]): void => {
      const instance = scope.getStore()?.instance;
      if (instance === undefined) print(...values);
      else instance.link.log(level, format(...values));
    };
  }
}
