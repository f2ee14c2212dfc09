/** `npm start` runs one session in this process, and keeps it in .rekindle/. */

import { app, checkout } from "./app.js";

// With the option `{ id: "order-1" }`, the next run continues this session after a kill, or returns its result.
void app.run(checkout, { item: "book", amount: 42 }).then(console.log);
