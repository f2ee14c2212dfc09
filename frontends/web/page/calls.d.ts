// Types of calls.js, for the modules that are type-checked.

export class Problem extends Error {
  constructor(status: number, message: string);
  status: number;
}
export function may(permission: "read" | "operate" | "admin"): boolean;
export function call(path: string[], options: RequestInit, query?: URLSearchParams): Promise<Response>;
