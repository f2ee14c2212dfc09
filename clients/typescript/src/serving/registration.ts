/** Builds the request with which an attached worker registers its app. It describes the app, since the cluster gets none of its code. */

import type { App } from "../app.js";
import type { RequestOf } from "../client/schema.js";
import { AppError, UsageError } from "../errors.js";
import { type Manifest, partsOf, protocolDirectory, readProtocols, roleNames } from "../manifest.js";

/** Refuses what only this process can judge. The cluster refuses the options that need a keeper. */
export function describe(app: App, version: string, roles: readonly string[]): RequestOf<"RegisterWorker"> {
  const known = [app, ...app.workflows.values()].flatMap((it) => [...it.roles.keys()]);
  if (!Array.isArray(roles) || !roles.every((role: string) => known.includes(role))) {
    throw new UsageError(`\`roles\` is ${JSON.stringify(roles)}, but must list roles that have code here: ${known.join(", ")}`);
  }
  const { include = [], environment = {}, ...manifest } = JSON.parse(JSON.stringify(app.manifest())) as Manifest;
  if (include.length > 0 && roles.length === 0) {
    throw new AppError(`app \`${app.name}\` includes roles of another file\nhint: serve each file with its own \`roles\``);
  }
  const unset = Object.keys(environment).find((name) => !(name in process.env));
  if (unset !== undefined) {
    throw new AppError(`app \`${app.name}\`: \`environment\` applies only to the workers of an agent\nhint: set ${unset} in this process`);
  }
  const sources = readProtocols(manifest, protocolDirectory(manifest, app.origin));
  for (const part of partsOf(manifest)) {
    const { protocol = "", protocol_text: text, roles: declared = {} } = part;
    // The default of `app.map`. Here its workers are tasks.
    if (text && protocol.endsWith(".map.scr")) for (const role of Object.values(declared)) delete role.hosting;
    // Services must agree on the role that returns the result, so it is the protocol's first.
    const isOneService = roles.length > 0 && roleNames(text ?? sources[protocol] ?? "").some((name) => !(name in declared));
    if (isOneService) delete part["result_role"];
  }
  return { revision: { manifest: JSON.stringify(manifest), sources }, version: String(version), roles, code: BigInt(app.codeDigest()) };
}
