/** Implements `App.map`, which applies one function to many items in a pool of workers, as three roles of a generated protocol. */

import type { App, RoleOptions } from "./app.js";
import * as json from "./codecs/json.js";
import { WITHOUT_TYPES, decode, encode } from "./codecs/plain.js";
import type { Context, StepOptions } from "./context.js";
import { summary } from "./describe.js";
import { AppError, CancelledError, NotExecuted, OutcomeUnknown, TerminalError } from "./errors.js";
import { namedPermits, withArgument } from "./flow.js";
import { csvRow, discard, replace, writeAt } from "./output.js";
import { Protocol } from "./protocol.js";
import { scope } from "./worker/steps/scope.js";

/** Crashes that a single item survives, because a worker also dies for reasons other than its item. */
const CRASHES_PER_ITEM = 2;
/** Without `maxDeadLetters`, so many may wait for an operator's decision. They are part of each checkpoint. */
const MAX_UNDECIDED = 1000;
const WRITE_CHARACTERS = 256 << 10;
/** Progress is published whenever it has grown by this fraction of the total or, without one, of itself. */
const PROGRESS_STEP = 0.01;

type Items<Item> = Iterable<Item> | AsyncIterable<Item>;

export type MapFunction<Argument, Result, Model> = (argument: Argument, model: Model) => Result | PromiseLike<Result>;

/** The options that are not listed here are those of a step, or of the workers' role. */
export interface MapOptions<Input = unknown, Item = unknown, Model = unknown>
  extends Pick<StepOptions<unknown>, "retry" | "timeout" | "limit">,
    Omit<RoleOptions, "input" | "count" | "onLoad"> {
  /** Turns the session's input into the items, the same ones after a restart. Default: the input is an array. */
  items?: (input: Input) => Items<Item>;
  /** Counts the items for the progress bar, if `items` returns no array. */
  total?: (input: Input) => number;
  /** Runs once in each worker process. The function gets its result as a second argument. */
  load?: () => Model | PromiseLike<Model>;
  /** The function takes up to so many items at once. */
  batch?: number;
  /** The number of worker processes. A start may give another size. Default: 4. */
  workers?: number;
  /** The results are written to this file in order, as CSV if it ends in `.csv` and otherwise as JSON lines. */
  output?: string | ((input: Input) => string);
  /**
   * The session may complete with so many. With more, it fails and leaves `output` as it was. Default: with any, it pauses at
   * its end, before it replaces `output`; above 1,000 it fails.
   */
  maxDeadLetters?: number;
  /** `false` omits the `'` before CSV text that a spreadsheet would run as a formula. */
  escapeFormulas?: boolean;
}

/** An item for which the function of a map has failed. */
export interface DeadLetter<Item = unknown> {
  /** The item's position, from 0. */
  index: number;
  item: Item;
  error: string;
}

export interface MapResult<Item = unknown, Result = unknown> {
  succeeded: number;
  /** In the order of the items, without those of dead letters. Empty if they went to `output`. */
  results: Result[];
  deadLetters: DeadLetter<Item>[];
}

type Outcome = [result: unknown] | [item: unknown, error: string];

/** The writer's checkpoint. */
interface Writing {
  total: number | null;
  result: MapResult;
  /** The outcomes of batches that have overtaken an earlier one, by their first index. */
  early: Map<number, Outcome[]>;
  columns: string[] | null;
  unwritten: string;
  writtenBytes: number;
  published: number;
  /** Identifies the file that becomes the output. A session that release 0.3 began has none, and writes in place. */
  draft?: string;
}

interface Destination {
  name: string;
  path: string | undefined;
  maxDeadLetters: number | undefined;
  escapeFormulas: boolean;
}

class MapProtocol extends Protocol {
  constructor(private readonly worker: string) {
    super(`global protocol Map(role reader, role ${worker}[K], role writer) {
  total(int) from reader to writer;
  par i in ${worker} {
    rec Next {
      choice at reader {
        batch(Batch) from reader to ${worker}[i];
        outcomes(Outcomes) from ${worker}[i] to writer;
        ready() from ${worker}[i] to reader;
        continue Next;
      } or {
        stop() from reader to ${worker}[i];
        stop() from ${worker}[i] to writer;
      }
    }
  }
}`);
  }

  override manifest(): { protocol: string; protocol_text: string } {
    return { protocol: `${this.worker}.map.scr`, protocol_text: this.text };
  }
}

/** @internal */
export function declareMap(app: App, name: string, run: MapFunction<unknown, unknown, unknown>, options: MapOptions): App {
  const { items, total, load, batch, workers = 4, output, maxDeadLetters, escapeFormulas = true, ...others } = options;
  const { retry, timeout, limit, ...role } = others;
  if (typeof name !== "string" || !/^[A-Za-z_]\w*$/.test(name) || name === "reader" || name === "writer") {
    throw new AppError(`${JSON.stringify(name)} cannot name a map: use letters, digits and \`_\`, but not "reader" or "writer"`);
  }
  if (typeof run !== "function" || [items, total, load].some((it) => it !== undefined && typeof it !== "function")) {
    throw new AppError(`map \`${name}\`: its second argument, \`items\`, \`total\` and \`load\` must be functions`);
  }
  for (const [option, value, least] of [["batch", batch ?? 1, 1], ["maxDeadLetters", maxDeadLetters ?? 0, 0]] as const) {
    if (Number.isSafeInteger(value) && value >= least) continue;
    throw new AppError(`map \`${name}\`: \`${option}\` must be an integer of at least ${least}, but is ${String(value)}`);
  }
  const worker = new Worker(name, run, { batch, retry, timeout, limit });
  const pathOf = (input: unknown): string | undefined => (typeof output === "function" ? output(input) : output);
  const onLoad = load && (async () => worker.use(await load()));
  return (
    app
      .addProtocol(name, { protocol: new MapProtocol(name) })
      .role("writer", (ctx, input) => write(ctx, { name, path: pathOf(input), maxDeadLetters, escapeFormulas }))
      .role("reader", (ctx, input) => read(ctx, name, input, { items, total, batch }))
      // An item that kills its process must not take those of other workers with it.
      .role(name, (ctx) => worker.serve(ctx), { hosting: "process", ...role, count: workers, onLoad })
  );
}

/** Cuts the items into batches, and hands each to a free worker. */
async function read(ctx: Context, name: string, input: unknown, { items, total, batch = 1 }: MapOptions): Promise<void> {
  const source = items === undefined ? input : items(input);
  const isIterable = typeof source === "object" && source !== null && (Symbol.iterator in source || Symbol.asyncIterator in source);
  if (!isIterable) {
    throw new TerminalError(`map \`${name}\`: ${items ? "the result of `items`" : "the input"} must be an array or an iterable`);
  }
  if (!ctx.restored) await ctx.send("writer", "total", total?.(input) ?? (Array.isArray(source) ? source.length : null));
  await ctx.dispatch(name, batches(source as Items<unknown>, batch), { state: true });
}

/** Yields each batch after the index of its first item. */
async function* batches(items: Items<unknown>, size: number): AsyncGenerator<[number, unknown[]]> {
  let [first, batch] = [0, [] as unknown[]];
  for await (const item of items) {
    if (batch.push(item) < size) continue;
    yield [first, batch];
    [first, batch] = [first + size, []];
  }
  if (batch.length > 0) yield [first, batch];
}

class Worker {
  #model: unknown;

  constructor(
    private readonly name: string,
    private readonly run: MapFunction<unknown, unknown, unknown>,
    private readonly options: Pick<MapOptions, "batch" | "retry" | "timeout" | "limit">,
  ) {}

  use(model: unknown): void {
    this.#model = model;
  }

  async serve(ctx: Context): Promise<void> {
    for (;;) {
      await ctx.checkpoint();
      const { label, payload } = await ctx.receive<[number, unknown[]]>("reader");
      if (label === "stop") return ctx.send("writer", "stop");
      await ctx.send("writer", "outcomes", [payload[0], await this.#outcomes(ctx, payload[1], true)]);
      await ctx.send("reader", "ready");
    }
  }

  /**
   * Halves a batch that fails, until the items that cause it stand alone. The step is not idempotent, so that an item
   * which kills its process is found in the same way.
   */
  async #outcomes(ctx: Context, items: unknown[], retries: boolean): Promise<Outcome[]> {
    const { batch, retry, timeout } = this.options;
    const limit = withArgument(namedPermits(this.name, this.options.limit), batch === undefined ? items[0] : items);
    // A test's crash runs reuse outcomes by their keys, and so cannot follow a batch that is halved differently.
    const unknown = scope.getStore()?.instance.environment.mock ? undefined : recordCrash;
    const options = { retry: retries ? retry : undefined, timeout, limit, args: [items], unknown };
    for (let crashes = 0; crashes <= CRASHES_PER_ITEM; crashes += 1) {
      try {
        const results = await ctx.step<unknown[] | null>(this.name, () => this.#apply(items), options);
        if (results !== null) return results.map((result) => [result]);
        if (items.length === 1) continue;
      } catch (error) {
        if (error instanceof CancelledError) throw error;
        if (items.length === 1 && error instanceof OutcomeUnknown) continue;
        if (items.length === 1) return [[items[0], summary(error)]];
      }
      const outcomes: Outcome[][] = [];
      for (const half of [items.slice(0, items.length >> 1), items.slice(items.length >> 1)]) {
        outcomes.push(await this.#outcomes(ctx, half, half.length === 1));
      }
      return outcomes.flat();
    }
    return [[items[0], `its worker crashed ${CRASHES_PER_ITEM + 1} times`]];
  }

  /** The function gets a copy, which it may change. */
  async #apply(items: unknown[]): Promise<unknown[]> {
    const copy = decode<unknown[]>(encode(items));
    if (this.options.batch === undefined) return decode(encode([await this.run(copy[0], this.#model)]));
    const results = await this.run(copy, this.#model);
    const count = Array.isArray(results) || ArrayBuffer.isView(results) ? (results as unknown[]).length : undefined;
    if (count !== items.length) {
      throw new TypeError(`\`${this.name}\` returned ${count ?? "no array of"} results for ${items.length} items`);
    }
    return decode(encode(Array.from(results as ArrayLike<unknown>)));
  }
}

/** A result counts as progress, so the search for an item that kills its process does not use up `maxRestarts`. */
function recordCrash(): null {
  // The items of an attached worker share its process, so a crash is evidence against none of them.
  if (scope.getStore()?.instance.environment.isFenced !== undefined) throw new NotExecuted();
  if (scope.getStore()?.attempt?.followsCrash) return null;
  // The previous attempt has timed out.
  throw new NotExecuted();
}

/** Puts the outcomes back in the order of the items, and keeps them or writes them to the output. */
async function write(ctx: Context, destination: Destination): Promise<MapResult> {
  const state = (ctx.restored as Writing | undefined) ?? {
    total: (await ctx.receive<number | null>("reader")).payload ?? null,
    result: { succeeded: 0, results: [], deadLetters: [] },
    early: new Map<number, Outcome[]>(),
    columns: null,
    unwritten: "",
    writtenBytes: 0,
    published: 0,
    draft: ctx.uuid(),
  };
  try {
    await collect(ctx, state, destination);
  } catch (error) {
    const { path } = destination;
    const { draft } = state;
    const isFinal = error instanceof TerminalError || error instanceof CancelledError;
    if (isFinal && path !== undefined && draft) {
      await ctx.cleanup(() => ctx.step("discard", () => discard(path, draft), { idempotent: true }));
    }
    throw error;
  }
  state.total = done(state);
  await publish(ctx, state);
  return state.result;
}

async function collect(ctx: Context, state: Writing, destination: Destination): Promise<void> {
  const { name, path, maxDeadLetters = MAX_UNDECIDED } = destination;
  for await (const { label, payload } of ctx.collect<[number, Outcome[]]>(name)) {
    if (label === "outcomes") state.early.set(...payload);
    for (let next; (next = state.early.get(done(state))); ) {
      state.early.delete(done(state));
      take(state, next, destination);
    }
    const { deadLetters } = state.result;
    const last = deadLetters.at(-1);
    if (last !== undefined && deadLetters.length > maxDeadLetters) {
      throw new TerminalError(
        `map \`${name}\` has more than ${maxDeadLetters} dead letters (\`maxDeadLetters\`); ` +
          `item ${last.index} failed with ${last.error}`,
      );
    }
    if (path !== undefined && state.unwritten.length >= WRITE_CHARACTERS) await flush(ctx, state, path);
    if (done(state) - state.published > PROGRESS_STEP * (state.total ?? state.published)) await publish(ctx, state);
    await ctx.checkpoint(state);
  }
  const [first] = state.result.deadLetters;
  if (first !== undefined && state.result.succeeded === 0) {
    throw new TerminalError(`map \`${name}\`: all ${done(state)} items failed; item 0 failed with ${first.error}`);
  }
  if (first !== undefined && destination.maxDeadLetters === undefined) requireConsent(name, state, first);
  if (path === undefined) return;
  await flush(ctx, state, path);
  const { draft, writtenBytes } = state;
  if (draft) await ctx.step("replace", () => replace(path, draft, writtenBytes), { idempotent: true });
}

/** Pauses rather than fails, so that the work on the other items is kept. */
function requireConsent(name: string, state: Writing, first: DeadLetter): void {
  const instance = scope.getStore()?.instance;
  const count = state.result.deadLetters.length;
  const problem = `map \`${name}\`: ${count} of ${done(state)} items are dead letters; item ${first.index} failed with ${first.error}`;
  if (instance === undefined || instance.start.stopping) throw new TerminalError(problem);
  const choices = "cancel the session to discard its results, allow dead letters with `maxDeadLetters`";
  instance.memos.dispute(`dead-letters/${count}`, `${problem}; ${choices}`);
}

function done({ result }: Writing): number {
  return result.succeeded + result.deadLetters.length;
}

function take(state: Writing, outcomes: Outcome[], { name, path, escapeFormulas }: Destination): void {
  const { result } = state;
  for (const [value, error] of outcomes) {
    if (error !== undefined) {
      const total = result.deadLetters.push({ index: done(state), item: value, error });
      scope.getStore()?.instance.link.write({ type: "dead_letters", total });
      continue;
    }
    result.succeeded += 1;
    try {
      if (path === undefined) {
        result.results.push(value);
        continue;
      }
      const [row] = decode<unknown[]>(encode([value], WITHOUT_TYPES));
      state.unwritten += /\.csv$/i.test(path) ? csv(state, row, escapeFormulas) : `${json.stringify(row).text}\n`;
    } catch (problem) {
      throw new TerminalError(`map \`${name}\`: a result cannot be written to ${String(path)}: ${summary(problem)}`);
    }
  }
}

/** The keys of the first result, if it is an object, are the header. */
function csv(state: Writing, result: unknown, escapeFormulas: boolean): string {
  const row = (values: unknown[]): string => csvRow(values, escapeFormulas);
  if (Array.isArray(result)) return row(result);
  if (typeof result !== "object" || result === null) return row([result]);
  const header = state.columns === null ? row(Object.keys(result)) : "";
  const columns = (state.columns ??= Object.keys(result));
  const extra = Object.keys(result).find((key) => !columns.includes(key));
  if (extra !== undefined) throw new TypeError(`the first result has no key \`${extra}\``);
  return header + row(columns.map((key) => (result as Record<string, unknown>)[key]));
}

function publish(ctx: Context, state: Writing): Promise<void> {
  state.published = done(state);
  return ctx.publish({ done: state.published, total: state.total, dead_letters: state.result.deadLetters.length });
}

async function flush(ctx: Context, state: Writing, path: string): Promise<void> {
  const [offset, data] = [state.writtenBytes, Buffer.from(state.unwritten)];
  const { draft } = state;
  state.draft = await ctx.step("write", () => writeAt(path, draft, offset, data).then(() => draft), { idempotent: true });
  [state.unwritten, state.writtenBytes] = ["", offset + data.length];
}
