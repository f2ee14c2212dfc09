/** Refuses a step with a rate or concurrency limit inside another step, where it is a plain call that the limit would not count. */

import { UsageError } from "../../errors.js";
import type { StepLimit } from "../../flow.js";
import type { Memos } from "../matching/memos.js";
import type { Link } from "../transport/link.js";

/** A role that release 0.8.0 or earlier has begun lacks it, and gets only a warning. */
export const GUARDS_LIMITS = "limits/nested";

/** @throws UsageError unless the outer step has a permit of that limit. */
export function checkNestedLimit(
  { memos, link }: { readonly memos: Memos; readonly link: Link },
  outer: { readonly name: string; readonly limit?: StepLimit },
  step: string,
  limit: string,
): void {
  const held = [outer.limit ?? []].flat();
  if (held.some(({ name }) => name === limit)) return;
  const remedy =
    held.length > 0 ? `add \`${limit}\` to the \`limit\` list of \`${outer.name}\`` : `give \`${outer.name}\` the option \`limit: "${limit}"\``;
  const problem =
    `step \`${outer.name}\` calls step \`${step}\`, whose limit \`${limit}\` cannot hold inside another step\n` +
    `hint: call \`${step}\` from the workflow, or ${remedy}, so that it counts as one call`;
  if (memos.get(GUARDS_LIMITS) !== undefined) throw new UsageError(problem);
  link.warnOnce(problem);
}
