/** Resolves a client's endpoints, credentials and TLS settings from its options or the environment variables of the CLI. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { rootCertificates } from "node:tls";

import { milliseconds } from "../durations.js";
import { InvalidRequest } from "../errors.js";
import { readText } from "../text.js";
import type { ClientOptions } from "./options.js";

const DEFAULT_ENDPOINTS = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
/** One such endpoint decides for all, because nodes name the leader and the agents without a scheme. */
const TLS_SCHEME = /(^|,)\s*(https|grpcs|grpc\+tls|tls|ssl):\/\//i;
/** Where Debian, Red Hat, SUSE, and Alpine or macOS keep their CA certificates. */
const SYSTEM_BUNDLES = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

export interface Settings {
  readonly endpoints: readonly [string, ...string[]];
  readonly timeoutMs: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly tls: { ca: Buffer; cert?: Buffer; key?: Buffer } | undefined;
}

/** Options take precedence over the environment. */
export function resolveSettings(options: ClientOptions): Settings {
  const listed = String(options.endpoints ?? variable("ENDPOINTS") ?? DEFAULT_ENDPOINTS);
  const [first, ...others] = listed
    .split(",")
    .map((it) => it.trim().replace(/^[\w+]+:\/\//, ""))
    .filter(Boolean);
  if (first === undefined || ![first, ...others].every(isEndpoint)) {
    throw new InvalidRequest(`"${listed}" are not endpoints: use host:port, separated by commas`);
  }
  // The CLI reads a bare number as seconds.
  const timeout = options.timeout ?? variable("TIMEOUT")?.replace(/^[\d.]+$/, "$&s") ?? "30s";
  return {
    endpoints: [first, ...others],
    timeoutMs: milliseconds(timeout),
    headers: headers(options),
    tls: tls(options, TLS_SCHEME.test(listed)),
  };
}

function isEndpoint(text: string): boolean {
  const port = /^(?:[\w.-]+|\[[\da-f:.]+\]):(\d+)$/i.exec(text)?.[1];
  return Number(port) < 65536;
}

function headers(options: ClientOptions): Settings["headers"] {
  if (options.token) return { authorization: `Bearer ${credential(options.token, "`token`")}` };
  const fromEnvironment = { tokenFile: variable("TOKEN_FILE"), secretFile: variable("SECRET_FILE") };
  const { tokenFile, secretFile } = options.tokenFile || options.secretFile ? options : fromEnvironment;
  if (tokenFile) return { authorization: `Bearer ${credential(read(tokenFile).toString(), tokenFile)}` };
  const token = variable("TOKEN");
  if (!secretFile) return token ? { authorization: `Bearer ${credential(token, "REKINDLE_TOKEN")}` } : {};
  // During a rotation the file has two lines, and every node still accepts the first.
  const [secret = ""] = read(secretFile).toString().trim().split("\n");
  return { "rekindle-secret": credential(secret, secretFile) };
}

function tls({ tlsDir = variable("TLS_DIR") }: ClientOptions, isRequired: boolean): Settings["tls"] {
  const file = (name: string): string | undefined =>
    variable(`TLS_${name.toUpperCase()}`) ?? (tlsDir && join(tlsDir, `${name}.pem`));
  const [ca, cert, key] = ["ca", "cert", "key"].map(file);
  // A worker token needs no client certificate.
  const isAnonymous = !variable("TLS_CERT") && !variable("TLS_KEY") && ![cert, key].some((it) => it && existsSync(it));
  const trusted = ca ? read(ca) : isRequired && systemRoots();
  if (trusted && isAnonymous) return { ca: trusted };
  if (trusted && cert && key) return { ca: trusted, cert: read(cert), key: read(key) };
  if (!ca && !cert && !key) return undefined;
  throw new InvalidRequest(
    "TLS needs REKINDLE_TLS_DIR, or all of REKINDLE_TLS_CA, REKINDLE_TLS_CERT and REKINDLE_TLS_KEY",
  );
}

/** By default, Node would trust only the list that it was built with. That list serves where the system has no bundle. */
function systemRoots(): Buffer {
  const bundle = process.env["SSL_CERT_FILE"] || SYSTEM_BUNDLES.find((file) => existsSync(file));
  const roots = bundle ? [read(bundle)] : rootCertificates;
  const extra = process.env["NODE_EXTRA_CA_CERTS"];
  return Buffer.from([...roots, extra && existsSync(extra) ? read(extra) : ""].join("\n"));
}

function credential(text: string, source: string): string {
  if (/^[ -~]+$/.test(text.trim())) return text.trim();
  throw new InvalidRequest(
    `${source} does not hold a token or secret: create one with \`rekindle cluster token create\``,
  );
}

function variable(name: string): string | undefined {
  return process.env[`REKINDLE_${name}`] || undefined;
}

function read(file: string): Buffer {
  try {
    return Buffer.from(readText(file));
  } catch (error) {
    throw new InvalidRequest(`cannot read ${file}: ${(error as Error).message}`);
  }
}
