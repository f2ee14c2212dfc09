/** Lets an app declare which fields of a class only describe its connection, such as a token, so that a step may change them. */

/** By prototype. */
const declared = new WeakMap<object, readonly string[]>();

/**
 * Declares the fields of a class that only describe its connection, such as a token or a flag for the login. A step may change them,
 * and a replay leaves them as the constructor has set them. A change to any other field pauses the session.
 *
 * @param type The class. Its subclasses inherit the declaration.
 * @param fields Their names, with `#` for a private one.
 */
export function connectionState(type: abstract new (...args: never[]) => object, ...fields: string[]): void {
  declared.set(type.prototype as object, fields);
}

/** Those that the class of an object and its bases declare. */
export function connectionFields(value: object): readonly string[] {
  const prototype = Object.getPrototypeOf(value) as object | null;
  return prototype === null ? [] : [...(declared.get(prototype) ?? []), ...connectionFields(prototype)];
}
