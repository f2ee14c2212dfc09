/** Declares and checks the options for the resource limits and secrets of a role's processes. */

import { AppError } from "./errors.js";

/** Where an agent finds a secret: in one of its environment variables, or in the file at an absolute path. */
export type SecretSource = { env: string } | { file: string };

/** Each limit applies to one process of the role. */
export interface ConfinementOptions {
  /** Kills a process that, with its descendants, uses more memory. */
  memoryBytes?: number;
  /** The cores that a process may use with its descendants, such as 0.5. */
  cpu?: number;
  /** The threads and descendants that a process may have. */
  maxProcesses?: number;
  /** The files that a process may have open. */
  openFiles?: number;
  /**
   * Environment variables whose values the agent reads on its host, and keeps out of logs and storage.
   * A list names variables of the agent.
   */
  secrets?: readonly string[] | Readonly<Record<string, SecretSource>>;
}

/** @internal Returns the keys of the manifest, and the other options. The cluster checks the values. */
export function splitConfinement<T extends ConfinementOptions>(options: T) {
  const { memoryBytes, cpu, maxProcesses, openFiles, secrets, ...rest } = options;
  for (const [name, value] of Object.entries({ memoryBytes, cpu, maxProcesses, openFiles })) {
    // JSON would turn `NaN` into no limit.
    if (value !== undefined && !(Number.isFinite(value) && value > 0)) {
      throw new AppError(`\`${name}\` must be a number above 0, but is ${String(value)}`);
    }
  }
  const keys = {
    memory_bytes: memoryBytes,
    cpu_thousandths: cpu === undefined ? undefined : Math.round(cpu * 1000),
    max_processes: maxProcesses,
    open_files: openFiles,
    secrets: sources(secrets),
  };
  return { keys, rest };
}

/** The error quotes nothing, because the option may hold a value in place of its source. */
function sources(secrets: unknown): unknown {
  if (Array.isArray(secrets)) return Object.fromEntries(secrets.map((env: unknown) => [String(env), { env }]));
  if (secrets === undefined || (isObject(secrets) && Object.values(secrets).every(isObject))) return secrets;
  throw new AppError('`secrets` must say where the agent finds each value: ["TOKEN"] or { TOKEN: { file: "/run/token" } }');
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}
