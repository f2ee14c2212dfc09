/** Checks a decoded value and gives it a type: a function that throws, or a schema with `parse`, such as Zod's. */
export type Parser<T> = ((value: unknown) => T) | { parse(value: unknown): T };
