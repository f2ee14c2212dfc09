/** Declares the types of the frame headers that a worker and its agent exchange (worker protocol 2). */

import type { Payload } from "../../codecs/envelope.js";
import type { Restart } from "../../replication.js";
import type { TraceHeaders } from "../../tracing.js";
import type { Backoff } from "../../retry.js";

/** Begins the key of a memo with a reading of a clock. */
export const CLOCK_MEMO = "clock/";

/** The frames that the journal records. */
export const ANSWERS = new Set(["message", "result", "fired", "child", "signal"]);

export type Outcome = "ok" | "error" | "unknown";

/** The labels with which a role feeds a family. */
export interface Pool {
  item: string;
  stop: string;
  asks_first?: boolean;
}

/** An interrupted step, which has to be looked up or finished before it can be compensated. */
export interface Settle {
  key: string;
  name: string;
  attempt: number;
  intent: string;
}

/** The role sees this session's id until it has had this many answers, and has sent this many messages to `peer`. */
export interface Borrowed {
  session: string;
  answers: number;
  peer: string;
  sends: number;
}

/** What an instance of a fork borrows from other sessions. */
interface Fork {
  execution: string;
  callbacks: Record<string, string>;
  originals: Borrowed[];
}

/** What the ledger records of a step. */
export interface LedgerCall {
  request?: string;
  opaque?: boolean;
  readonly?: boolean;
  tokens?: string[];
  intent?: string;
  unordered?: boolean;
  portable?: boolean;
  adjacent?: number[];
}

/** What the agent compares to find the record of a request. */
export interface Signature {
  version: string;
  /** An optional entry is ignored if the other side lacks it. */
  arguments: [name: string, digest: number, isOptional: boolean][];
  varies?: string[];
  /** Tells the closures under one step name apart. */
  code?: number;
  opaque?: boolean;
  pauses?: boolean;
  /** What decides the order of an opaque call and a pending one of the same name. */
  order?: "batch" | "raced";
}

/** What a replay has to repeat. `keys` are those of the open requests. */
export interface Recorded {
  answers?: number;
  peer?: string;
  sends?: number;
  outputs?: number;
  keys?: string[];
}

export interface Matching {
  memos?: Record<string, string>;
  /** The journal has steps without a signature. */
  unsigned?: boolean;
  /** Identifies the code of a hosted worker. */
  build?: number;
  recorded?: Recorded;
}

export interface Start {
  type: "start";
  session: string;
  generation: number;
  role: string;
  incarnation: number;
  seed: string;
  now: number;
  stopping?: boolean;
  joined?: boolean;
  recovery?: Pick<Restart, "reason" | "cause" | "replay">;
  /** The number of recorded events that the instance repeats. */
  replay?: number;
  replica?: number;
  stable_keys?: boolean;
  undo?: "describe" | "try" | "only";
  /** The failure of some role can roll it back. */
  exposed?: boolean;
  /** `callbacks` has the executions of the callbacks that a rollback has withdrawn. */
  ledger: {
    callbacks?: Record<string, string>;
    settle?: Settle;
    fork?: Fork;
    uuids?: { renewals: [number, string][]; borrowed?: number };
    nondeterministic?: boolean;
    matching: Matching;
    /** Identifies the session in `late`. */
    reference: number;
    /** That of the session. */
    priority: number;
    scheduled_at?: number;
    /** Those with which the session started. Set from feature level 12 on. */
    labels?: Record<string, string>;
  };
  workflow?: string;
  public_url?: string;
  trace?: TraceHeaders & { started: number; replayed: number; trial?: boolean; waited?: boolean };
  /** `pools` replaces `pool` if the role has several over the family. */
  families?: Record<string, { size: number; pool?: Pool; pools?: Pool[] }>;
}

export interface AdoptFrame {
  type: "adopt";
  key: string;
  name: string;
  order: number;
}

export interface MessageFrame {
  type: "message";
  request: number;
  from: string;
  label: string;
  now: number;
  taken?: number;
  more?: boolean;
  ready?: boolean;
  ended?: boolean;
  last?: boolean;
}

export interface ChildFrame {
  type: "child";
  request: number;
  id: string;
  status: string;
  reason: string;
  now: number;
}

/** With `callback`, the name is a token. */
export interface Listen {
  name: string;
  callback: boolean;
  timeout_ms: number | undefined;
  saved?: boolean;
  signature?: Signature;
}

export type Take = "each" | "available";

export interface RunFrame {
  type: "run";
  request: number;
  unknown?: boolean;
  /** The step may have acted, and is not idempotent. */
  lookup?: boolean;
  timed_out?: boolean;
  /** JSON that an operator has supplied as the result. It overrides `timed_out`. */
  supplied?: string;
  /** Lets the attempt outlast its connection, by `takeover_ms` at most. */
  grant?: string;
  takeover_ms?: number;
  /** The time until the session or an ancestor times out. */
  remaining_ms?: number;
  /** The JSON that an earlier attempt has last reported. */
  heartbeat?: string;
  /** The earlier runs that the number of the attempt does not count. */
  reruns?: number;
  /** Tells the step from one with the same key that a rollback has displaced. */
  execution?: string;
  /** The step's key in the journal, if that is not the requested one. */
  assigned?: string;
  /** The key that the call had before a rollback. */
  key?: string;
}

export type StepFrame =
  | RunFrame
  | { type: "result"; request: number; outcome: Outcome; order: number; now: number; assigned?: string; backoff_ms?: number }
  | { type: "fired"; request: number; now: number };

/** The recorded steps that follow the request `after`. The body has their results. */
export interface ForecastFrame {
  type: "forecast";
  after: number;
  steps: (Pick<Signature, "version" | "arguments" | "code"> & { key: string; order: number; content_type: string; now: number; length: number })[];
}

export type ToWorker =
  | Start
  | ForecastFrame
  | AdoptFrame
  | StepFrame
  | MessageFrame
  | ChildFrame
  | { type: "signal"; request: number; number: number; now: number; unheard?: boolean }
  | { type: "credit"; bytes: number }
  | { type: "stop" | "cancel"; reason?: string }
  | { type: "compensate"; order: number }
  | { type: "due"; stop?: boolean }
  | { type: "abort"; abandoned?: boolean; stopping?: boolean }
  | { type: "stopping"; instance: number }
  | UndoFrame
  | { type: "restore" };

/** The frames that the agent answers, without their `request`. */
export type Request =
  | { type: "receive"; from: string | undefined; take?: Take }
  | {
      type: "step";
      backoff?: Backoff | undefined;
      key: string;
      name: string;
      attempt: number;
      begin: boolean;
      compensates: number | undefined;
      grace_ms: number | undefined;
      timeout_ms: number | undefined;
      call: { digest: string | undefined; idempotent: boolean; compensable: boolean; signature?: Signature; place?: string; ahead?: true; foreseen?: true; post?: object } & LedgerCall;
      preview?: string;
      limit?: { name: string; key: string } | readonly { name: string; key: string; cost?: number }[];
    }
  | { type: "sleep"; key: string; ms: number; at?: number; signature?: Signature };

export type FromWorker =
  | (Request & { request: number })
  | { type: "hello"; protocol: 3; editions: Record<string, number> }
  | { type: "send"; to: string; label: string; place?: string }
  | {
      type: "call";
      started?: number;
      request?: number;
      key: string;
      name: string;
      app: string;
      timeout_ms?: number;
      sizes?: Readonly<Record<string, number>>;
      trace?: TraceHeaders;
      signature?: Signature;
      flow?: { key: string; priority: number; fair_key?: string };
      labels?: Readonly<Record<string, string>>;
      protected?: true;
    }
  | { type: "complete"; request: number; outcome: Outcome; error: string | undefined; preview?: string; failure?: Miss; unkeyed?: true }
  | ({ type: "late"; id: number; rerouted: boolean } & LateSuccess)
  | { type: "undid"; id: number; error: string | undefined }
  | { type: "stream"; step: number | undefined }
  | (Listen & { type: "listen"; request: number; key: string; exclusive: boolean })
  | { type: "skipped"; request: number; next: number }
  | { type: "unfinished"; request: number; started: boolean }
  | { type: "heartbeat"; request: number; json: string }
  | { type: "repeating"; request: number }
  | { type: "withdraw"; key: string }
  | { type: "unread"; signal: number }
  | { type: "straggling"; requests: number[] }
  | { type: "expect"; name: string; callback: boolean; web: boolean; type_name: string; form: string }
  | { type: "reply"; signal: number; error: string | undefined; mistyped?: boolean }
  | { type: "dead_letters"; total: number }
  | { type: "callback"; token: string; key?: string; closed?: boolean; public_url?: string; link?: { to: string; label: string; form: string } }
  | { type: "label"; key: string; value: string }
  | { type: "publish"; resumed: true | undefined }
  | { type: "log"; level: string; text: string }
  | { type: "drawn"; number: number; saved?: boolean; forked?: boolean }
  | { type: "memo"; key: string; value: string; lasting?: boolean; disputed?: boolean }
  | { type: "idle"; seen: number }
  | { type: "done"; compensations: boolean; error?: string }
  | { type: "failed"; error: string; traceback: string; diverged?: boolean }
  | { type: "checkpoint"; stopped?: boolean }
  | { type: "unreceived"; key: string; untaken?: true }
  | { type: "abandon"; key: string; attempt: number; grace_ms: number | undefined; interrupted: true | undefined }
  | { type: "rejoin"; key: string; attempt: number }
  | { type: "omitted"; name: string; error: string | undefined }
  | { type: "compensable"; orders: number[]; more: boolean }
  | { type: "output" | "stopped" | "cancelled" | "aborted" };

export type Write<Header = FromWorker> = (instance: bigint, header: Header, payload?: Payload) => void;
export type Receive<Header = ToWorker> = (instance: bigint, header: Header, payload: Payload) => void;

/** A `child` frame. */
export type ChildNews = ChildFrame & { payload: Payload };

/** The outcome of a step that the role does not replay. */
export type Adopted = readonly [AdoptFrame, Payload];

/** How an attempt has ended without a result. */
export interface Miss {
  cause: "raised" | "terminal" | "unsure" | "timed_out" | "unstorable" | "interrupted";
  lookup?: "unused" | "failed" | "empty" | undefined;
  retry?: boolean;
  /** The thrown error, and all that have led to it. */
  errors?: { refusal: boolean; status: number | undefined }[];
  /** The thrown error is `NotExecuted`, or one of the step's `refusals`. */
  refused?: boolean;
  /** The code has failed to connect. */
  unsent?: boolean;
  /** Only the role can settle the step, so the outcome has to say whether it is in doubt. */
  settles_itself?: boolean;
  /** The code has read its idempotency key. */
  keyed?: true | undefined;
  /** A compensation has asked for this wait before its next attempt. */
  delay_ms?: number;
}

export interface LateSuccess {
  reference: number;
  role: string;
  key: string;
  name: string;
  attempt: number;
  origin: string | undefined;
  execution: string | undefined;
  idempotent: boolean;
  has_lookup: boolean;
  abandoned: boolean;
  unkeyed: boolean;
  keyed: boolean;
}

export interface UndoFrame {
  type: "undo";
  id: number;
  /** Absent if the worker has to forget the success. */
  after_ms?: number;
  /** This agent cannot judge a rerouted success now. */
  retry?: boolean;
  execution: string;
}
