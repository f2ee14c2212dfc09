/** Only compiled: each marked line must be a type error, and no other. */

import { App, type Client, type Context, type Handle } from "../src/index.js";

const app = new App("typed");
const price = app.workflow("price", async (_ctx, order: { item: string }) => order.item.length);
const book = { item: "book" };

export async function clientsAreTyped(client: Client): Promise<unknown[]> {
  const handle = await client.start(price, book);
  // @ts-expect-error The input has another type.
  await client.start(price, { item: 1 });
  // @ts-expect-error The input lacks a field.
  await client.start(price, {});
  // @ts-expect-error The result is a number.
  await client.start<string>(price, book);
  // @ts-expect-error The result is a number.
  const text: string = await handle.result();
  // @ts-expect-error The result is a number.
  const other: Handle<string> = handle;
  // @ts-expect-error The result is a number.
  const found: string = await client.session("id", price).result();
  // @ts-expect-error The input has another type.
  await app.run(price, "book");
  return [text, other, found, (await handle.result({ timeout: "1s" })).toFixed()];
}

export async function childrenAreTyped(ctx: Context): Promise<string> {
  // @ts-expect-error The input has another type.
  await ctx.start(price, "book");
  // @ts-expect-error The result is a number.
  return ctx.call(price, book);
}

export async function namesAndParsersDeclareTheirTypes(client: Client, ctx: Context): Promise<string[]> {
  const untyped: Handle = await client.start<number>(price, book);
  return [
    await untyped.result(),
    await (await client.start("typed.price", 1)).result<string>(),
    await (await client.start<string>(app, 1)).result(),
    await (await client.start(app, 1)).result(),
    await (await client.start(price, book)).result({ parse: String }),
    await ctx.call(price, book, { parse: String }),
    await ctx.call("typed.price", 1),
  ];
}
