/** What a handler can read from the recorded error of a step. */

import assert from "node:assert/strict";

import * as failures from "../src/codecs/failures.js";
import { summary, traceback } from "../src/describe.js";
import { App, StepError, StepTimeout, TerminalError } from "../src/index.js";
import { Agent, appOf, only } from "./agent.js";
import { test } from "./limit.js";

class PaymentError extends Error {
  readonly #code = "E_PAYMENT";

  get code(): string {
    return this.#code;
  }
}

const { errors } = new App("a", { errors: [PaymentError] });

function recorded<T>(error: T): T {
  return failures.decode(failures.encode(error, false, errors), errors).error as T;
}

test("a subclass of a listed class is an instance of both, and has its methods", () => {
  class Declined extends PaymentError {
    readonly type = "card_error";

    advice(): string {
      return `${this.message}: use another card`;
    }
  }
  class Expired extends PaymentError {}
  const error: unknown = recorded(recorded(new Declined("no funds")));
  assert.equal(summary(error), "Declined: no funds");
  const classes = [PaymentError, StepError, Expired, StepTimeout, TerminalError];
  assert.deepEqual(classes.filter((type) => error instanceof type), [PaymentError, StepError]);
  assert.ok(error instanceof Declined);
  assert.deepEqual([error.advice(), error.code, error.type], ["no funds: use another card", "E_PAYMENT", "card_error"]);
});

test("subclasses of TerminalError and of built-in classes keep their ancestors", () => {
  class OutOfStock extends TerminalError {}
  class TooLong extends RangeError {}
  assert.ok(recorded(new OutOfStock()) instanceof OutOfStock);
  assert.ok(!(recorded(new OutOfStock()) instanceof StepError));
  assert.ok(recorded(new TooLong()) instanceof RangeError);
});

test("a code and a name survive, wherever the class keeps them", () => {
  class NoSuchKey extends Error {
    override name = "NoSuchKey";
  }
  Object.assign(NoSuchKey.prototype, { code: 404 });
  const hidden = Object.defineProperty(new Error(), "code", { value: "HIDDEN" });
  for (const error of [new PaymentError(), new NoSuchKey(), hidden, AbortSignal.abort().reason] as PaymentError[]) {
    const copy = recorded(error);
    assert.deepEqual([copy.name, copy.code], [error.name, error.code]);
    assert.ok(traceback(copy).includes(error.message));
  }
});

test("causes survive, whether they are errors, lists of errors or data", () => {
  class SocketError extends Error {
    readonly code = "ECONNREFUSED";
  }
  const all = new AggregateError([new SocketError("refused", { cause: { port: 1 } })]);
  const { cause } = recorded(new TypeError("fetch failed", { cause: all }));
  assert.ok(cause instanceof AggregateError);
  const [first] = cause.errors as SocketError[];
  assert.deepEqual([first?.message, first?.code, first?.cause], ["refused", "ECONNREFUSED", { port: 1 }]);
});

test("a response keeps its data, but not the request with its credentials", () => {
  const config = { auth: "password", adapter: String };
  const { response } = recorded(Object.assign(new Error(), { response: { status: 429, data: [1], config } }));
  assert.deepEqual(response, { status: 429, data: [1] });
});

test("an error that is huge or contains itself has a bounded record", () => {
  const error = new AggregateError([], "x".repeat(1 << 20));
  error.errors = Array.from({ length: 1000 }, () => new Error(error.message, { cause: error }));
  Object.assign(error, { code: "MANY" });
  assert.ok(failures.encode(error, false, errors).body.length < 512 << 10);
  assert.equal(Reflect.get(recorded(error), "code"), "MANY");
});

test("`instanceof` restores a class that the app does not list", () => {
  class Refusal extends Error {}
  class Declined extends Refusal {
    advice(): string {
      return `${this.message}: use another card`;
    }
  }
  class Expired extends Refusal {}
  class TooLong extends RangeError {}
  const error: unknown = recorded(new Declined("no funds"));
  assert.equal(summary(error), "Declined: no funds");
  assert.deepEqual([Expired, TypeError, StepError, Refusal].filter((type) => error instanceof type), [StepError, Refusal]);
  assert.ok(error instanceof Declined && error instanceof StepError);
  assert.deepEqual([error.advice(), error.name, Object.keys(error)], ["no funds: use another card", "Error", []]);
  assert.ok(recorded(new TooLong()) instanceof TooLong);
  assert.ok(recorded(new Error("failed", { cause: new Expired() })).cause instanceof Expired);
});

test("the log names a class that `instanceof` would miss", async () => {
  function Unlisted(): void {}
  Object.setPrototypeOf(Unlisted.prototype, Error.prototype);
  const error = Object.create(Unlisted.prototype as object) as Error;
  const agent = new Agent(appOf((ctx) => ctx.step("s", () => Promise.reject(error)).catch(() => "caught")));
  await agent.start();
  assert.match(only(await agent.step(1), "log").text, /instanceof Unlisted.*`errors`/);
});
