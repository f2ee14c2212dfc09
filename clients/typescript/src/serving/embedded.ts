/**
 * Joins the embedded cluster, which a process uses if it has no endpoints. The `rekindle` binary shares it between processes, and ends it
 * after the last.
 */

import { createInterface } from "node:readline";

import { Binary } from "../binary.js";
import type { ClientOptions } from "../client/options.js";
import { AppError, UsageError } from "../errors.js";

type Announcement = { directory: string; endpoints: string[]; secret_file: string } | { error: string | { message: string } };

const CREDENTIALS = new Map([
  ["token", "REKINDLE_TOKEN"],
  ["tokenFile", "REKINDLE_TOKEN_FILE"],
  ["secretFile", "REKINDLE_SECRET_FILE"],
  ["tlsDir", "REKINDLE_TLS_DIR"],
  ["tlsCa", "REKINDLE_TLS_CA"],
]);

const COMMAND = ["embedded", "--for-parent", "-o", "json"];

const announced = new Set<string>();

/** Credentials show that the process was meant for a real cluster. */
function refuseCredentials(options: ClientOptions): void {
  for (const [option, variable] of CREDENTIALS) {
    const given = Reflect.get(options, option) ? `\`${option}\`` : process.env[variable] && variable;
    if (given) throw new UsageError(`${given} is set, but no cluster is named\nhint: set REKINDLE_ENDPOINTS`);
  }
}

/** Replaces the command whenever it is killed, because the cluster stops without it. Returns the function that leaves the cluster. */
function hold(binary: Binary, directory: string): () => Promise<void> {
  let hasLeft = false;
  const revive = (): void => {
    if (hasLeft || binary.child.signalCode !== "SIGKILL") return;
    binary = new Binary([...COMMAND, "--dir", directory]);
    binary.child.stdout.resume();
    void binary.ended.then(revive);
  };
  void binary.ended.then(revive);
  return () => {
    hasLeft = true;
    return binary.stop();
  };
}

/** `program` is the file of the app, which has the same cluster in every directory. */
export async function joinEmbedded(options: ClientOptions, program: string | undefined): Promise<{ access: ClientOptions; leave: () => Promise<void> }> {
  refuseCredentials(options);
  const binary = new Binary(COMMAND, { REKINDLE_PROGRAM: program });
  try {
    const firstLine = new Promise<string>((resolve) => createInterface(binary.child.stdout).once("line", resolve));
    const line = await Promise.race([firstLine, binary.ended]);
    if (typeof line !== "string") throw line;
    const cluster = JSON.parse(line) as Announcement;
    if ("error" in cluster) throw new AppError(typeof cluster.error === "string" ? cluster.error : cluster.error.message);
    // A container that lacks its endpoints would otherwise keep sessions on a temporary disk unnoticed.
    if (!announced.has(cluster.directory)) {
      process.stderr.write(`rekindle: sessions are stored in ${cluster.directory}; set REKINDLE_ENDPOINTS to use a cluster\n`);
    }
    announced.add(cluster.directory);
    return { access: { endpoints: cluster.endpoints, secretFile: cluster.secret_file }, leave: hold(binary, cluster.directory) };
  } catch (error) {
    await binary.stop();
    throw error;
  }
}
