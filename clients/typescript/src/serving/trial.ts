/** Replays sessions against this code for `rekindle worker --check`. `frontends/local/src/replay.rs` is the other side. */

import { readFileSync } from "node:fs";
import type { Readable, Writable } from "node:stream";

import type { App } from "../app.js";
import { Host } from "../worker/host.js";
import { containRejections } from "../worker/rejections.js";
import { frameWriter, readFrames } from "../worker/transport/connection.js";
import type { ToWorker } from "../worker/transport/frames.js";
import { describe } from "./registration.js";

export interface Farewell {
  readonly type: "close";
  /** The report as text, or without a report the error. */
  readonly message: string;
  readonly report?: unknown;
}

export interface TrialOptions {
  readonly roles?: readonly string[];
  readonly files?: readonly string[];
  readonly state?: unknown;
}

/** Runs the roles as an attached worker would, until the binary closes the connection. Returns its last frame, if any. */
export async function serveTrials(app: App, input: Readable, output: Writable, options: TrialOptions): Promise<Farewell | undefined> {
  const { roles = [], files = [], state } = options;
  const { revision } = describe(app, "", roles);
  const write = frameWriter<object>(output);
  for (const path of files) write(0n, { type: "session", path }, { contentType: "", body: readFileSync(path) });
  write(0n, { type: "replay" }, { contentType: "", body: Buffer.from(JSON.stringify({ ...revision, roles })) });
  const host = new Host(app, write, { state });
  const releaseRejections = containRejections();
  const farewell = await new Promise<Farewell | undefined>((resolve) => {
    input.on("error", () => resolve(undefined)).on("close", () => resolve(undefined));
    readFrames<ToWorker | Farewell>(input, (id, header, payload) => {
      if (header.type === "close") resolve(header);
      else host.receive(id, header, payload);
    });
  });
  host.drop();
  await new Promise((resolve) => setImmediate(resolve));
  releaseRejections();
  return farewell;
}
