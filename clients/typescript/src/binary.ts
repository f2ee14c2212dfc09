/** Runs the `rekindle` binary, which provides the embedded cluster and the cluster for tests. */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";

import { AppError } from "./errors.js";

const STDERR_CHARACTERS = 4000;

/** The process ends when its standard input closes, and so with its parent. */
export class Binary {
  readonly child: ChildProcessWithoutNullStreams;
  /** Resolves when the process has ended, with the error to throw if that is unexpected. */
  readonly ended: Promise<AppError>;

  constructor(parameters: string[], variables: Record<string, string | undefined> = {}) {
    const file = process.env["REKINDLE"] || "rekindle";
    // In its own session it outlives a Ctrl-C, after which the parent may still need it.
    const child = (this.child = spawn(file, parameters, { env: { ...process.env, ...variables }, detached: true, windowsHide: true }));
    let stderr = "";
    child.stderr.setEncoding("utf8").on("data", (text: string) => (stderr = (stderr + text).slice(-STDERR_CHARACTERS)));
    child.stdin.on("error", () => undefined);
    this.ended = new Promise<string>((resolve) => {
      child.on("error", ({ message }) => resolve(`cannot run ${file}: ${message}\nhint: put it on PATH, or set REKINDLE to its path`));
      child.on("close", (status, signal) => resolve(`${file} exited (${String(status ?? signal)}): ${stderr.trim()}`));
    }).then((message) => new AppError(message));
  }

  async stop(): Promise<void> {
    this.child.stdin.end();
    await this.ended;
  }
}
