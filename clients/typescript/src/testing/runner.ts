/** Runs a session once without a crash and once for each crash point, and compares the outcomes. */

import { inspect, isDeepStrictEqual } from "node:util";

import type { Workflow } from "../app.js";
import { RekindleError, UsageError } from "../errors.js";
import { containRejections } from "../worker/rejections.js";
import { Cluster } from "./cluster.js";
import { Nondeterminism } from "./errors.js";
import type { Report, TestOptions } from "./options.js";
import { Plan } from "./plan.js";
import { type Crash, Session } from "./session.js";

type Point = Crash & { description: string };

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
  { crash, kill, maxCrashes = 200, ...options }: TestOptions = {},
): Promise<Report<Result>> {
  if (crash && kill) throw new UsageError("`crash` and `kill` exclude each other: a kill may change the outcome, and a crash may not");
  if (!(Number.isInteger(maxCrashes) && maxCrashes > 0)) throw new UsageError("`maxCrashes` must be a positive integer");
  const plan = new Plan(app, input, options);
  const cluster = new Cluster();
  const release = containRejections();
  try {
    await plan.deploy(cluster);
    const baseline = await runBaseline(plan, cluster, kill);
    for (const point of crash ? crashPoints(baseline, crash, maxCrashes) : []) await runCrash(plan, cluster, point, baseline);
    if (baseline.error !== undefined) throw baseline.error;
    return baseline.transcript.report as Report<Result>;
  } finally {
    plan.mocks.warnOfMisspellings();
    await cluster.close();
    release();
  }
}

async function runBaseline(plan: Plan, cluster: Cluster, kill: TestOptions["kill"]): Promise<Session> {
  const kills = [kill?.[0] ?? []].flat();
  const baseline = await new Session(plan, cluster, kill && { role: kills[0] ?? "", event: kill[1], kills }).run();
  if (kill && !(baseline.hasCrashed && kills.every((role) => baseline.players.has(role)))) throw noSuchPoint("kill", baseline);
  return baseline;
}

/** Adds the run to the baseline's report. */
async function runCrash(plan: Plan, cluster: Cluster, point: Point, baseline: Session): Promise<void> {
  const { report } = baseline.transcript;
  const description = `role \`${point.role}\` crashes ${point.description}`;
  try {
    const session = await new Session(plan, cluster, point, baseline).run();
    if (!session.isInconclusive) compare(baseline, session, plan.mayRollBack);
    report[session.isInconclusive ? "inconclusive" : "crashes"] += 1;
    const { orphanedSteps } = session.transcript.report;
    if (orphanedSteps.length > 0) report.crashOrphans[description] = orphanedSteps;
  } catch (error) {
    if (!(error instanceof RekindleError)) throw error;
    const message = `when ${description}: ${error.message}`;
    throw Object.assign(error, { message, stack: error.stack?.replace(error.message, () => message) });
  }
}

function crashPoints(baseline: Session, crash: NonNullable<TestOptions["crash"]>, limit: number): Point[] {
  const [chosen, event] = typeof crash === "string" ? [crash] : crash;
  const families = new Map<string, Point[]>();
  for (const { name: role, family, events } of baseline.players.values()) {
    if (!["everywhere", role, family].includes(chosen)) continue;
    const places = ["at its start", ...events.map((text, index) => `after its event ${index + 1} (${text})`)];
    const afterEvents = places.map((description, number) => ({ role, event: number, description }));
    const duringSteps = [...baseline.attempts.outcomes.values()]
      .filter((step) => step.role === role && step.completion.header.outcome === "ok")
      .map(({ key }) => ({ role, event: 0, step: key, description: `during the step \`${key}\`` }));
    const own = event === undefined ? [...afterEvents, ...duringSteps] : afterEvents.filter((point) => point.event === event);
    families.set(family, [...(families.get(family) ?? []), ...own]);
  }
  const points = [...families.values()].flatMap((own) => own.filter((_, index) => (index * limit) % own.length < limit));
  if (points.length === 0) throw noSuchPoint("crash", baseline);
  return points;
}

function noSuchPoint(option: string, { players }: Session): UsageError {
  const roles = [...players.values()].map(({ name, events }) => `\`${name}\` has ${events.length} events`);
  return new UsageError(`\`${option}\` names a role or an event that the session does not have: ${roles.join(", ")}`);
}

function compare(baseline: Session, crashed: Session, mayDiffer: boolean): void {
  if (crashed.error?.name !== baseline.error?.name) {
    const endings = [crashed, baseline].map(({ error }) => error?.message ?? "the session completed");
    throw new Nondeterminism(endings.join(", but without a crash "));
  }
  for (const part of mayDiffer ? [] : (["result", "outputs"] as const)) {
    const [actual, expected] = [crashed, baseline].map(({ transcript }) => transcript.report[part]);
    if (isDeepStrictEqual(actual, expected)) continue;
    const shown = [actual, expected].map((value) => inspect(value, { depth: 8 }));
    throw new Nondeterminism(`the session has the ${part} ${shown.join(", but without a crash ")}`);
  }
}
