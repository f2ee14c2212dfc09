/**
 * Exports the test kit, which runs sessions in the test's process, on the real engine, with mocks, skipped time and crashes. It also
 * replays exported sessions against new code.
 */

export { Deadlock, Nondeterminism, ProtocolViolation, UnmockedStep } from "./errors.js";
export { real } from "./options.js";
export type { Mock, Outcome, PlayedPayload, Report, ScriptedSignal, TestOptions } from "./options.js";
export { run, simulate } from "./runner.js";
export { replay, ReplayMismatch } from "./trials.js";
export type { ReplayOptions, ReplayReport, Verdict } from "./trials.js";
