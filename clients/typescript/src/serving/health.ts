/** Answers the HTTP liveness and readiness probes of `rekindle worker --health`. */

import { once } from "node:events";
import { createServer } from "node:http";

import { UsageError } from "../errors.js";

/** Answers until the process ends. `problem` returns why the worker is not ready. */
export async function listenForProbes(address: string, problem: () => string | undefined): Promise<void> {
  const [, host, port] = /^\[?(.+?)\]?:(\d+)$/.exec(address) ?? [];
  if (host === undefined || Number(port) > 65535) {
    throw new UsageError(`--health takes an address, such as \`0.0.0.0:8080\`, but got \`${address}\``);
  }
  const server = createServer((request, response) => {
    const [status, text] = answer(request.url?.split("?")[0], problem());
    response.writeHead(status, { "content-type": "text/plain; charset=utf-8" }).end(`${text}\n`);
  });
  await once(server.listen(Number(port), host), "listening").catch((error: Error) => {
    throw new UsageError(`--health cannot listen on ${address}: ${error.message}`);
  });
}

function answer(path: string | undefined, problem: string | undefined): [status: number, text: string] {
  if (path !== "/livez" && path !== "/readyz") return [404, "use /livez or /readyz"];
  return path === "/readyz" && problem !== undefined ? [503, problem] : [200, "ok"];
}
