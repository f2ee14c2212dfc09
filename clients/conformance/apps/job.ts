/** Defines the input of every conformance test session, with helpers that record side effects and inject crashes. */

import { appendFileSync, existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

interface Input {
  scenario: string;
  directory: string;
  crash: "none" | "exception" | "kill";
  value: unknown;
}

/** Names a scenario and how it crashes. The directory outlives the crashes. */
export class Job {
  readonly scenario: string;
  readonly value: unknown;

  constructor(private readonly input: Input) {
    this.scenario = input.scenario;
    this.value = input.value;
  }

  static parse(input: unknown): Job {
    return new Job(input as Input);
  }

  /** The input of a child session that does not crash. */
  child(scenario: string, value: unknown = null): Input {
    return { ...this.input, scenario, crash: "none", value };
  }

  /** The side effect: appends a line to the file `effects`. */
  record(line: string): string {
    appendFileSync(join(this.input.directory, "effects"), `${line}\n`);
    return line;
  }

  exists(name: string): boolean {
    return existsSync(join(this.input.directory, name));
  }

  /** Creates a marker file. Returns false if it existed. */
  firstTime(name: string): boolean {
    if (this.exists(name)) return false;
    writeFileSync(join(this.input.directory, name), "");
    return true;
  }

  /** Crashes the first time that the session gets here. */
  crashPoint(name: string): void {
    if (this.input.crash === "none" || !this.firstTime(`crash-${name}`)) return;
    if (this.input.crash === "kill") process.kill(process.pid, "SIGKILL");
    throw new Error(`crash at ${name}`);
  }

  /** Returns when the test has created this file. */
  async waitFor(name: string, signal: AbortSignal): Promise<void> {
    while (!this.exists(name)) await setTimeout(10, undefined, { signal });
  }
}
