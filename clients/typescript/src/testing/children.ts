/** Replaces a mocked child by a workflow that calls the mock, so that it starts, ends and is cancelled like any other. */

import { App } from "../app.js";
import type { Payload } from "../codecs/envelope.js";
import { decode, encode } from "../codecs/plain.js";
import { summary } from "../describe.js";
import { TerminalError } from "../errors.js";
import type { FromWorker } from "../worker/transport/frames.js";
import type { Mocks } from "./mocks.js";

export const STAND_IN = "rekindle-mocks";

/** Is deployed with the apps of a test that may mock a child. */
export function standIn(mocks: Mocks): App {
  const app = new App(STAND_IN);
  app.workflow("child", async (ctx, [name, contentType, body]: [string, string, Buffer]) => {
    const call = async (): Promise<Payload> => {
      try {
        return encode(await mocks.ofChild(name)?.(decode({ contentType, body })));
      } catch (error) {
        throw error instanceof TerminalError ? error : new TerminalError(summary(error));
      }
    };
    return decode(await ctx.step("mock", call, { args: [name], idempotent: true }));
  });
  return app;
}

/** Changes a `call` frame if a mock replaces the child. */
export function redirect(mocks: Mocks, header: FromWorker, payload: Payload): { header: FromWorker; payload: Payload } {
  if (header.type !== "call" || mocks.ofChild(header.app) === undefined) return { header, payload };
  return { header: { ...header, app: `${STAND_IN}.child` }, payload: encode([header.app, payload.contentType, payload.body]) };
}
