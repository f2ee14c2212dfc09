import { readFileSync } from "node:fs";

const MARKED_ENCODINGS: Record<string, string> = { fffe: "utf-16le", feff: "utf-16be" };

/** Reads a user's file as UTF-8, or in the encoding that its byte order mark names. */
export function readText(path: string): string {
  const bytes = readFileSync(path);
  return new TextDecoder(MARKED_ENCODINGS[bytes.toString("hex", 0, 2)]).decode(bytes);
}
