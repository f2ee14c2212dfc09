/** Tells the author of an app that names no edition about the current one. */

import type { App } from "./app.js";

const warned = new WeakSet<App>();

function warningFor(app: App): string | undefined {
  if (app.edition !== undefined) return undefined;
  return (
    `app \`${app.name}\` names no edition, so it follows edition 1, in which a cancellation can skip a cleanup; ` +
    "write `edition: 3` after reading the upgrade guide, or `edition: 1` to keep its behaviour"
  );
}

/** Prints the warning when a process first registers the app. */
export function warnOfEdition(app: App): void {
  const text = warningFor(app);
  if (text === undefined || warned.has(app)) return;
  warned.add(app);
  process.stderr.write(`warning: ${text}\n`);
}

/** The manifest's key `lint`, which the CLI prints. The commands that ask for a brief report deploy the app. */
export function lintReport(app: App, file: string): object | undefined {
  const request = JSON.parse(process.env["REKINDLE_LINT_REQUEST"] ?? "{}") as { is_brief?: boolean };
  const text = request.is_brief ? warningFor(app) : undefined;
  return text === undefined ? undefined : { warnings: [{ role: "", file, line: 1, message: text, text }] };
}
