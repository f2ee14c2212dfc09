/** The names of a family's members, such as `trainer[3]`. */

/** The `trainer` of `trainer[3]` or `trainer[*]`, or the name itself. */
export function declaredName(role: string): string {
  return role.replace(/\[.*/, "");
}

/** The 3 of `trainer[3]`. */
export function memberIndex(role: string): number | undefined {
  return role.endsWith("]") ? Number(role.slice(role.indexOf("[") + 1, -1)) : undefined;
}
