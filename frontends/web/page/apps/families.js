// The members of a role family, such as `trainer[1]` to `trainer[1000]`, shown as one.

/** @param {string} role */
export function member(role) {
  const match = /^([^[]+)\[(\d+)\]$/.exec(role);
  return match ? { family: match[1], index: Number(match[2]) } : undefined;
}

/**
 * Groups the items of a family's members that have the same `content`. A member's second such item starts another group, so
 * repetitions stay visible.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string} role
 * @param {(item: T) => unknown} content
 * @returns {{name: string, items: T[]}[]} Names look like `trainer[1..6,8]`.
 */
export function fold(items, role, content = () => null) {
  /** @type {{name: string, items: T[], indices: Set<number>}[]} */
  const groups = [];
  /** @type {Map<string, typeof groups>} */
  const byContent = new Map();
  for (const item of items) {
    const it = member(role(item));
    if (!it) {
      groups.push({ name: role(item), items: [item], indices: new Set() });
      continue;
    }
    const key = JSON.stringify([it.family, content(item)]);
    const equal = byContent.get(key) ?? [];
    byContent.set(key, equal);
    let group = equal.find(({ indices }) => !indices.has(it.index));
    if (!group) {
      group = { name: it.family, items: [], indices: new Set() };
      equal.push(group);
      groups.push(group);
    }
    group.items.push(item);
    group.indices.add(it.index);
  }
  return groups.map(({ name, items, indices }) => ({ name: indices.size > 0 ? `${name}[${ranges(indices)}]` : name, items }));
}

/**
 * One name for each family.
 * @param {string[]} roles
 */
export const foldNames = (roles) => fold(roles, (role) => role).map(({ name }) => name);

/** @param {Set<number>} indices */
function ranges(indices) {
  const run = (/** @type {number} */ first) => {
    let last = first;
    while (indices.has(last + 1)) last += 1;
    return last === first ? `${first}` : `${first}..${last}`;
  };
  const firsts = [...indices].filter((index) => !indices.has(index - 1));
  return firsts.sort((one, other) => one - other).map(run).join(",");
}
