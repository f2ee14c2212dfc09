/**
 * Implements the test kit's `run` and `simulate`, which run a session and return its result. They let the `rekindle` binary try a crash at
 * each point of the session, and report the crashes that change its outcome.
 */

import type { Workflow } from "../app.js";
import { decode } from "../codecs/plain.js";
import { AppError } from "../errors.js";
import { containRejections } from "../worker/rejections.js";
import { Cluster, type Directive, type Findings, type Frame } from "./cluster.js";
import { fromFault } from "./errors.js";
import type { Outcome, Report, TestOptions } from "./options.js";
import { Plan } from "./plan.js";
import { Session } from "./session.js";

type Value = Frame<Directive & { type: "value" }>;

/**
 * Runs a session and returns its result. It needs the `rekindle` binary, in `REKINDLE` or on `PATH`.
 *
 * Steps run once. The runs with a crash reuse their outcomes, except for the step that the crash interrupts. If a role can
 * roll back, every run has its own steps, result and outputs.
 *
 * @throws SessionError if the session failed, paused, timed out or was cancelled. The cause is the role's error.
 * @throws ProtocolViolation, Nondeterminism, Deadlock or UnmockedStep for such a fault.
 */
export async function run<Input, Result>(app: Workflow<Input, Result>, input?: Input, options?: TestOptions): Promise<Result> {
  return (await simulate(app, input, options)).result;
}

/** Like `run`, but returns a report that also has the outputs, the messages and the simulated time. */
export async function simulate<Input, Result>(
  app: Workflow<Input, Result>,
  input?: Input,
  options: TestOptions = {},
): Promise<Report<Result>> {
  return (await execute(new Plan(app, input, options))) as Report<Result>;
}

/** @internal */
export async function execute(plan: Plan): Promise<Report> {
  const cluster = new Cluster();
  const release = containRejections();
  try {
    plan.send(cluster);
    const report = await search(plan, cluster);
    plan.mocks.checkChildren();
    return report;
  } finally {
    plan.mocks.warnOfMisspellings();
    await cluster.close();
    release();
  }
}

async function search(plan: Plan, cluster: Cluster): Promise<Report> {
  const values: Value[] = [];
  const outcomes: Outcome[] = [];
  let first: Session | undefined;
  let last: Session | undefined;
  for (;;) {
    for (const { id, header, payload } of await cluster.read()) {
      if (header.type === "value") {
        values.push({ id, header, payload });
      } else if (header.type === "received") {
        plan.cast.receive(header, payload);
      } else if (header.type === "outcome") {
        const { point, status, reason, orphaned_steps: orphanedSteps, choices = {} } = header;
        const received = plan.cast.takeReceived();
        const outcome = { point: point ?? undefined, status, reason, result: decode(payload), orphanedSteps, choices, received };
        outcomes.push(outcome);
        await judge(plan, outcome);
      } else if (header.type === "begin") {
        last = await new Session(plan, cluster).run();
        first ??= last;
      } else if (header.type === "report") {
        const findings = decode(payload) as Findings;
        const { error } = findings;
        if (findings.unexplored === undefined && !(plan.cast.isEmpty && plan.services.length === 0)) {
          throw new AppError("`play`, `choices`, `explore` and `services` need the `rekindle` binary of release 0.8 or later");
        }
        if (error !== null) throw fromFault(error, (error.in_first_run ? first : last)?.errors.get(error.culprit ?? ""));
        if (plan.needsOutcomes && outcomes.length === 0) {
          throw new AppError("`cancel` and `check` need a newer `rekindle`; use the binary of the same release as this package");
        }
        const runs = plan.cast.isEmpty ? [] : outcomes.filter(({ point }) => point === undefined);
        return { ...createReport(findings, values, outcomes, [...new Set(first?.warnings)]), runs, received: runs[0]?.received ?? {} };
      }
    }
  }
}

async function judge({ check }: Plan, outcome: Outcome): Promise<void> {
  try {
    await check?.(outcome);
  } catch (error) {
    const choices = Object.keys(outcome.choices).length === 0 ? [] : [`the choices are ${JSON.stringify(outcome.choices)}`];
    const causes = outcome.point === undefined ? choices : [...choices, `the session is cancelled while ${outcome.point}`];
    if (causes.length === 0) throw error;
    const problem = error instanceof Error ? error.message : String(error);
    throw new Error(`when ${causes.join(" and ")}: ${problem}`, { cause: error });
  }
}

function createReport(findings: Findings, values: Value[], outcomes: Outcome[], warnings: string[]): Omit<Report, "runs" | "received"> {
  const report: Omit<Report, "runs" | "received"> = {
    result: undefined,
    elapsedMs: findings.elapsed_ms,
    outputs: Object.fromEntries(findings.events.map(([role]) => [role, []])),
    streams: Object.fromEntries(findings.events.map(([role]) => [role, []])),
    events: Object.fromEntries(findings.events),
    messages: findings.messages,
    published: [],
    replies: [],
    labels: findings.labels,
    warnings,
    crashes: findings.crashes,
    inconclusive: findings.inconclusive,
    orphanedSteps: findings.orphaned_steps,
    crashOrphans: Object.fromEntries(findings.crash_orphans),
    untakenBranches: findings.untaken_branches,
    unexplored: findings.unexplored ?? [],
    cancellations: outcomes.filter(({ point }) => point !== undefined),
  };
  for (const { header, payload } of values) {
    const { kind, role } = header;
    const lists = { output: report.outputs[role], stream: report.streams[role], published: report.published, reply: report.replies };
    if (kind === "result") report.result = decode(payload);
    else lists[kind]?.push(decode(payload));
  }
  return report;
}
