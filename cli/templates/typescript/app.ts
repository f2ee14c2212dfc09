/**
 * Charges a card, and asks for an approval first if the order is large. The card is charged once, whatever crashes.
 *
 *     npm install && npm start                                          # one session, from main.ts
 *     rekindle run app.ts --input '{"item": "piano", "amount": 5000}'   # asks for the approval
 *     npm test                                                          # with mocks, skipped time and crashes
 *     rekindle deploy app.ts                                            # to the cluster in REKINDLE_ENDPOINTS
 */

import { App, step } from "rekindle";

export const app = new App("my-app");

export interface Order {
  item: string;
  amount: number;
}

// Side effects belong in steps. After a crash the workflow runs again, and a finished step returns its recorded result.
const charge = step(
  "charge",
  async ({ amount }: Order) => {
    // Stands in for a payment provider, to which you would pass `idempotencyKey()`.
    console.log("charging", amount);
    return `paid ${amount}`;
  },
  { idempotent: true, retry: 5 },
);

export const checkout = app.workflow("checkout", async (ctx, order: Order = { item: "book", amount: 42 }) => {
  // With `about`, an approval counts only for the order that its sender has seen.
  const question = { about: order, schema: { type: "boolean" }, timeout: "3d" };
  if (order.amount > 1000 && (await ctx.signal("approve", question)) !== true) return `${order.item}: declined`;
  return `${order.item}: ${await charge(order)}`;
});
