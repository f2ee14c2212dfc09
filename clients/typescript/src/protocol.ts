import { readFileSync } from "node:fs";
import { relative } from "node:path";

import { creatorOf } from "./manifest.js";

/** A Scribble protocol in the app's file: ``new App("shop", { protocol: new Protocol(`global protocol …`) })``. */
export class Protocol {
  readonly #origin = new Error();

  constructor(readonly text: string) {}

  /** @internal The manifest's keys. White space puts the text at its line and column, for diagnostics. */
  manifest(): { protocol: string; protocol_text: string } {
    const file = creatorOf(this.#origin);
    try {
      const source = readFileSync(file ?? "", "utf8");
      const before = source.slice(0, Math.max(0, source.indexOf(this.text))).split("\n");
      const padding = "\n".repeat(before.length - 1) + " ".repeat(before.at(-1)?.length ?? 0);
      return { protocol: relative(".", file ?? ""), protocol_text: padding + this.text };
    } catch {
      return { protocol: "<protocol>", protocol_text: this.text };
    }
  }
}
