/** Exports the SDK's public API, with which you write the roles of a Rekindle app, and start and control its sessions. */

import "./worker/interception.js";

export { App } from "./app.js";
export type { AppOptions, HostingOptions, RoleFunction, RoleOptions, ScheduleOptions } from "./app.js";
export type { Workflow, WorkflowOptions } from "./app.js";
export { Client } from "./client/client.js";
export type { ListOptions, StartOptions } from "./client/client.js";
export type { ClientOptions } from "./client/options.js";
export type { EraseOptions, Erasure } from "./client/erasures.js";
export type { ScheduleInfo, Schedules, SetScheduleOptions } from "./client/schedules.js";
export { Handle } from "./client/handle.js";
export type { FollowOptions, OutputOptions, ResultOptions, SendOptions, StreamOptions } from "./client/handle.js";
export type { LogLine, OrphanedStep, Question, Recovery, SessionInfo, Status, StepInfo, StreamEvent } from "./client/models.js";
export { NdArray } from "./codecs/arrays.js";
export { connectionState } from "./connections.js";
export * from "./context.js";
export type { Duration } from "./durations.js";
export * from "./errors.js";
export type { DeadLetter, MapOptions, MapResult } from "./map.js";
export type { Parser } from "./parser.js";
export { Protocol } from "./protocol.js";
export type { LimitOptions, Limits, Permit } from "./flow.js";
export type { ConfinementOptions, SecretSource } from "./confinement.js";
export type { ReplicationOptions, Restart } from "./replication.js";
export { RetryAfter } from "./retry.js";
export type { ErrorClass, Retry } from "./retry.js";
export type { RunOptions, ServeOptions } from "./serving/options.js";
export { Serving } from "./serving/serve.js";
export * from "./signals.js";
export type { Labels } from "./labels.js";
export { current, heartbeat, idempotencyKey, labels, lastHeartbeat, remainingTime, step, stepCancelled } from "./step.js";
export type { Current, Hook } from "./hooks.js";
export * as testing from "./testing/index.js";
export * as typed from "./typed.js";
export type { AnswerOptions, RepairOptions, RewindOptions, Rollback } from "./client/rollbacks.js";
