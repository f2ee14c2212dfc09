/** Finds a test's mock for each step, compensation, lookup or child session, and notices real functions that would run by mistake. */

import { App } from "../app.js";
import { UsageError } from "../errors.js";
import { declarationOf } from "../step.js";
import { isDeclared } from "../worker/steps/declarations.js";
import type { Effect } from "../worker/steps/environment.js";
import { UnmockedStep } from "./errors.js";
import { type Mock, type TestOptions, real } from "./options.js";

export class Mocks {
  /** Ends the test, even if the role catches it. */
  refusal: UnmockedStep | undefined;
  readonly #mocks = new Map<string, Mock>();
  /** The mocks whose keys are functions of `step`, by declaration. */
  readonly #own = new Map<object | undefined, Mock>();
  /** The other keys. Each stands for all steps with its name. */
  readonly #names = new Set<string>();
  /** The mocks whose keys are apps or workflows, by their full names. */
  readonly #children = new Map<string, Mock>();
  readonly #realChildren = new Set<string>();
  readonly #used = new Set<string>();
  readonly #warnings = new Set<string>();

  constructor(
    steps: NonNullable<TestOptions["steps"]>,
    private readonly isStrict: boolean,
    private readonly apps: readonly App[],
  ) {
    for (const [step, mock] of steps instanceof Map ? steps : Object.entries(steps)) {
      const name = typeof step === "function" || step instanceof App ? (step as App).name : String(step);
      if (typeof mock !== "function" && mock !== real) throw new UsageError(`the mock of \`${name}\` must be a function`);
      if (step instanceof App) {
        this.#children.set(name, mock as Mock);
        continue;
      }
      const declaration = declarationOf.get(step as object);
      if (declaration === undefined) this.#names.add(name);
      else this.#own.set(declaration, mock as Mock);
      // Among functions with one name, `real` for one must not allow the compensation of another.
      const isTaken = this.#names.has(name) || (mock === real && this.#mocks.has(name));
      if (declaration === undefined || !isTaken) this.#mocks.set(name, mock as Mock);
    }
  }

  /** Throws in strict mode if there is none. */
  find(effect: Effect): (() => unknown) | undefined {
    const { kind, step } = effect;
    const names = this.#namesOf(effect);
    for (const name of names) {
      const mock = kind === "step" || kind === "nested" ? this.#ofStep(effect) : this.#mocks.get(name);
      if (mock === undefined) continue;
      this.#used.add(name);
      if (mock === real) return undefined;
      return kind === "compensation" ? async () => void (await mock(...effect.values())) : () => mock(...effect.values());
    }
    if (kind === "nested" || (kind !== "step" && this.#mocks.get(step) === real)) return undefined;
    const hint = `hint: add "${String(names[0])}" to \`steps\`, with a mock or \`testing.real\``;
    if (this.isStrict) {
      const subject = kind === "step" ? "step" : `the ${kind} of step`;
      const known = [...this.#mocks.keys()].join(", ") || "none";
      throw (this.refusal ??= new UnmockedStep(`${subject} \`${step}\` has no mock; the mocks are: ${known}\n${hint}`));
    }
    if (kind !== "step" && this.#mocks.has(step)) this.#warn(`step \`${step}\` is mocked, but its real ${kind} runs\n${hint}`);
    return undefined;
  }

  /** A name may be that of a step or of a child. */
  get mayReplaceChild(): boolean {
    return this.#children.size + this.#names.size > 0;
  }

  /** The mock of the child `APP` or `APP.WORKFLOW`, if it has one. */
  ofChild(name: string): Exclude<Mock, typeof real> | undefined {
    const app = this.apps.find((it) => it.name === name);
    const [only, other] = app?.roles.size === 0 ? app.workflows.values() : [];
    const ofOnly = only !== undefined && other === undefined ? this.#children.get(only.name) : undefined;
    const mock = this.#children.get(name) ?? ofOnly ?? (this.#names.has(name) ? this.#mocks.get(name) : undefined);
    (mock === undefined ? this.#realChildren : this.#used).add(name);
    return mock === real ? undefined : mock;
  }

  /** Follows a test. A short name is a step's, so the real child has run in spite of it. */
  checkChildren(): void {
    for (const name of this.#realChildren) {
      const short = name.replace(/^.*\./, "");
      if (!this.#names.has(short) || this.#used.has(short) || this.#mocks.get(short) === real || isDeclared(short)) continue;
      throw new UnmockedStep(`the mock "${short}" matched no step; to mock the child, name it "${name}", or pass its workflow`);
    }
  }

  /** A mock may be unused because the session took another branch. */
  warnOfMisspellings(): void {
    const roles = this.apps.flatMap((app) => [app, ...app.workflows.values()]).flatMap((app) => [...app.roles.values()]);
    const code = roles.map(({ run }) => String(run).replace(/['`]/g, '"')).join();
    for (const name of this.#mocks.keys()) {
      const step = name.replace(/^(compensate|look up) /, "");
      if (this.#used.has(name) || this.#used.has(step) || isDeclared(step) || code.includes(`"${step}"`)) continue;
      if (this.apps.some((app) => app.compensations.has(name))) continue;
      this.#warn(`the mock \`${name}\` matched no step; if it is misspelt, only \`strictMocks\` keeps the real step from running`);
    }
  }

  /** A key that is the step's function takes precedence over one that only has its name. */
  #ofStep({ kind, step, declaration }: Effect): Mock | undefined {
    if (this.#own.has(declaration)) return this.#own.get(declaration);
    const mock = this.#mocks.get(step);
    if (mock === undefined || this.#names.has(step)) return mock;
    if (mock === real || (declaration && this.isStrict && kind === "step")) return undefined;
    if (declaration) this.#warn(`two functions are the step \`${step}\`, and share the mock of one`);
    return mock;
  }

  #namesOf({ kind, step, undo }: Effect): string[] {
    if (undo === undefined) return [kind === "lookup" ? `look up ${step}` : step];
    const named = this.apps.flatMap((app) => [...app.compensations]).filter(([, compensate]) => compensate === undo);
    return [`compensate ${step}`, ...named.map(([name]) => name), undo.name].filter((name) => name !== step);
  }

  #warn(text: string): void {
    if (!this.#warnings.has(text)) process.emitWarning(text, "MockWarning");
    this.#warnings.add(text);
  }
}
