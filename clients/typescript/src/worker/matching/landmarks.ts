/**
 * Identifies the source lines that a checkpoint refers to, in a way that survives comments, moved code and a minifier.
 */

import { isCurrent } from "../../source/files.js";
import { type Site, callSite, overlaps } from "../../source/sites.js";

const REMEMBERED_SITES = 512;

export interface Landmark extends Site {
  /** The call that is made there. */
  readonly kind: string;
  /** The role had not read `ctx.restored` yet, so a restored role comes here too, in the same order. */
  readonly isEarly: boolean;
}

export class Landmarks {
  /** By id, in the order of their first use. */
  known = new Map<string, Landmark>();
  isEarly = true;
  /** The ids of the sites that this instance has passed. */
  readonly #ids = new Map<string, string>();

  /** The id of the place in the app's code that has called the SDK. */
  here(kind: string): string {
    const site = callSite();
    const key = `${kind} ${site.position}`;
    const id = this.#ids.get(key) ?? this.#recognise(kind, site) ?? this.#add(kind, site);
    if (this.#ids.size < REMEMBERED_SITES) this.#ids.set(key, id);
    return id;
  }

  /** Whether an earlier version of the code had this site, and the instance has not found it. */
  isMissing(id: string): boolean {
    return this.known.get(id)?.files.every(isCurrent) === false && ![...this.#ids.values()].includes(id);
  }

  #recognise(kind: string, site: Site): string | undefined {
    const alike = [...this.known].filter(([, it]) => it.kind === kind);
    const same = alike.find(([, it]) => it.position === site.position && it.files.join() === site.files.join());
    if (same !== undefined) return same[0];
    const missing = alike.filter(([id]) => this.isMissing(id));
    const hasWords = ({ words }: Landmark): boolean => words !== "" && site.words !== "" && overlaps(words, site.words);
    const hasPath = ({ path }: Landmark): boolean => path !== "" && path === site.path;
    const isNext = ({ isEarly }: Landmark): boolean => isEarly && this.isEarly;
    for (const fits of [(it: Landmark) => hasWords(it) && hasPath(it), hasWords, isNext, hasPath]) {
      const found = missing.find(([, it]) => fits(it));
      if (found !== undefined) return found[0];
    }
    return undefined;
  }

  /** The id is the position, as in the checkpoints of release 0.4 and earlier, unless other code has used that. */
  #add(kind: string, site: Site): string {
    const isTaken = [...this.known].some(([id, it]) => overlaps(id, site.position) && !it.files.every(isCurrent));
    const id = isTaken ? `${site.files.join()}/${site.position}` : site.position;
    if (this.known.size < REMEMBERED_SITES && !this.known.has(id)) this.known.set(id, { ...site, kind, isEarly: this.isEarly });
    return id;
  }
}
