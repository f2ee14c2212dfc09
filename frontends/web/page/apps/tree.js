// The descendants of sessions, as rows that are indented below their ancestors.

import { Problem } from "../calls.js";
import { html } from "../elements.js";
import { lasting, table } from "../words.js";
import { get } from "./api.js";
import { age, appSessionUrl, breakable, note, workflowName } from "./parts.js";
import { explanation, statusBadge } from "./status.js";

/**
 * @typedef {import("./api.js").Summary} Summary
 * @typedef {Summary & {depth: number}} Descendant
 * @typedef {{descendants: Descendant[], truncated: boolean}} Tree
 */

/** Deeper rows are not indented further. */
const INDENTS = 6;

/**
 * Empty if the session has just been deleted.
 * @param {string} id
 * @returns {Promise<Tree>}
 */
export async function readTree(id) {
  try {
    return await get(["v1", "sessions", id, "tree"]);
  } catch (error) {
    if (error instanceof Problem && error.status === 404) return { descendants: [], truncated: false };
    throw error;
  }
}

/**
 * A link to a descendant, without the part of its id that repeats its parent's.
 * @param {Descendant} session
 */
export function branch({ id, parent, depth }) {
  const name = parent !== null && id.startsWith(`${parent}:`) ? id.slice(parent.length + 1) : id;
  const indents = Array.from({ length: Math.min(depth, INDENTS) }, () => html("span", { class: "indent" }));
  return html("span", { class: "branch" }, indents, html("a", { href: appSessionUrl(id), title: id }, breakable(name)));
}

/**
 * What a tree does not show, if anything.
 * @param {Tree} tree
 */
export function omission({ descendants, truncated }) {
  if (truncated) return note("Only the newest descendants and the paused ones are shown.");
  return descendants.length === 0 && note("Its children are deleted, or the token does not cover them.");
}

/**
 * The tree on the page of its root.
 * @param {Tree} tree
 */
export function treeTable(tree) {
  const rows = tree.descendants.map((it) => [
    branch(it),
    statusBadge(it),
    breakable(workflowName(it)),
    age(it.started_ms),
    it.finished_ms === null ? "" : lasting(it.finished_ms - it.started_ms),
    html("span", { class: "brief" }, explanation(it)),
  ]);
  const headings = ["Session", "Status", "Workflow", "Started", "Took", "Details"];
  return html("div", { class: "sessions" }, rows.length > 0 && table(headings, rows, ""), omission(tree));
}

/** The trees that the reader has opened in a list. */
export class OpenTrees {
  /** @type {Map<string, Tree | undefined>} */
  #trees = new Map();

  /** @param {Summary[]} listed */
  async load(listed) {
    const read = async (/** @type {Summary} */ { id }) => {
      const tree = await readTree(id);
      if (this.#trees.has(id)) this.#trees.set(id, tree);
    };
    await Promise.all(listed.filter(({ id }) => this.#trees.has(id)).map(read));
  }

  /** @param {Summary} session */
  of({ id }) {
    return this.#trees.get(id);
  }

  /**
   * @param {Summary} session
   * @param {(action: () => unknown) => () => unknown} change Makes a handler that runs an action and reads the list again.
   */
  toggle({ id, has_children, paused_descendant }, change) {
    if (!has_children && paused_descendant === null) return undefined;
    const isOpen = this.#trees.has(id);
    const onclick = change(() => this.#trees.delete(id) || this.#trees.set(id, undefined));
    return html("div", {}, html("button", { type: "button", class: "plain toggle", "aria-expanded": String(isOpen), onclick }, isOpen ? "Hide children" : "Show children"));
  }
}
