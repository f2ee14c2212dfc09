/** Confines an unhandled rejection to its role. Node would end the process, and with it every other session. */

import { traceback } from "../describe.js";
import { CancelledError } from "../errors.js";
import { scope } from "./steps/scope.js";

let users = 0;

/** Handles the unhandled rejections of roles and steps, until the returned function is called. */
export function containRejections(): () => void {
  if (users++ === 0) process.on("unhandledRejection", contain);
  return () => {
    if (--users === 0) process.off("unhandledRejection", contain);
  };
}

function contain(error: unknown): void {
  const current = scope.getStore();
  if (error instanceof CancelledError) return;
  if (current?.attempt) current.instance.link.log("error", `unhandled rejection in a step: ${traceback(error)}`);
  else if (current) current.instance.interrupt(error);
  else if (wouldThrow()) throw error;
}

/** What Node would do without this listener. */
function wouldThrow(): boolean {
  const flags = [...process.execArgv, process.env["NODE_OPTIONS"]].join(" ");
  return process.listenerCount("unhandledRejection") === 1 && !/--unhandled-rejections[= ](?!throw)/.test(flags);
}
