/**
 * A checkout between a shop and a bank.
 *
 *     npm install && npm start                                        # one session, from main.ts
 *     rekindle run app.ts --input '{"item": "sofa", "amount": 900}'   # one session on a temporary cluster
 *     npm test                                                        # checks the roles against the protocol
 *     npm run codegen                                                 # after you change protocol.scr
 *     rekindle deploy app.ts                                          # to the cluster in REKINDLE_ENDPOINTS
 */

import { App } from "rekindle";

import * as states from "./protocol.states.js";
import type { Order, Receipt } from "./types.js";

export class CardDeclined extends Error {}

export const app = new App("my-app", { protocol: "protocol.scr", errors: { CardDeclined } });

// As the first role, it returns the session's result.
app.role(
  "shop",
  states.shop(async (start, order: Order = { item: "book", amount: 42 }) => {
    const waiting = await start.sendCharge(order);
    const reply = await waiting.receive();
    return reply.next.done(`${order.item}: ${reply.label === "paid" ? reply.payload : "declined"}`);
  }),
);

app.role(
  "bank",
  states.bank(async (start) => {
    const { payload: order, next } = await start.receive();
    try {
      // Side effects belong in steps. After a crash the role runs again, and a finished step returns its result.
      const receipt = await start.ctx.step("charge", () => chargeCard(order), { idempotent: true });
      return (await next.sendPaid(receipt)).done();
    } catch (error) {
      if (!(error instanceof CardDeclined)) throw error;
      return (await next.sendDeclined()).done();
    }
  }),
);

/** Stands in for a payment provider, to which you would pass the `idempotencyKey` that a step's function receives. */
function chargeCard({ amount }: Order): Receipt {
  if (amount > 1000) throw new CardDeclined(`${amount} exceeds the card's limit`);
  console.log("charging", amount);
  return `paid ${amount}`;
}
