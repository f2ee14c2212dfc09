/** Parses the names of a role family's members, such as `trainer[3]`, and tells whether a send to `trainer[2..5]` reaches one. */

/** The `trainer` of `trainer[3]` or `trainer[*]`, or the name itself. */
export function declaredName(role: string): string {
  return role.replace(/\[.*/, "");
}

/** The 3 of `trainer[3]`. */
export function memberIndex(role: string): number | undefined {
  return role.endsWith("]") ? Number(role.slice(role.indexOf("[") + 1, -1)) : undefined;
}

/** Whether a send to `W`, `W[*]`, `W[2]` or `W[2..5]` reaches this role. */
export function reaches(to: string, peer: string): boolean {
  const numbers = (name: string): number[] => (name.split("[")[1]?.match(/\d+/g) ?? []).map(Number);
  const [index = 0] = numbers(peer);
  const [first = index, last = first] = numbers(to);
  return declaredName(to) === declaredName(peer) && first <= index && index <= last;
}
