/** A module with a step of its own, which the role's module does not see into. */

import type { Context } from "../src/index.js";

let price = 0;

export function pay(ctx: Context, cents: number, name: string): Promise<number> {
  price = cents;
  return ctx.step(name, () => Math.abs(price));
}
