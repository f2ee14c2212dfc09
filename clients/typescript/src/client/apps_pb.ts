// Generated from apps.proto by generate_messages.py. Do not edit.

export const AppStatus = {
  delayed: 1,
  queued: 2,
  running: 3,
  waiting: 4,
  paused: 5,
  completed: 6,
  failed: 7,
  cancelled: 8,
  timed_out: 9,
  terminated: 10,
} as const;

export const AppAction = {
  cancel: 1,
  terminate: 2,
  pause: 3,
  resume: 4,
  upgrade: 5,
  delete: 6,
  resize: 7,
} as const;

export interface AppStartRequest {
  app: string;
  id: string;
  input?: Payload;
  timeoutMs: bigint;
  delayMs: bigint;
  labels: Record<string, string>;
  sizes: Record<string, number>;
  revision: bigint;
  signal: string;
  signalPayload?: Payload;
  reuseFinished: boolean;
  requestId: Buffer;
  traceparent: string;
  tracestate: string;
  key: string;
  priority: number;
  debounceMs: bigint;
}

export interface AppStartReply {
  created: boolean;
  debouncedId: string;
}

export interface AppGetRequest {
  id: string;
}

export interface AppSession {
  id: string;
  app: string;
  revision: bigint;
  status: number;
  reason: string;
  startedMs: bigint;
  finishedMs: bigint;
  labels: Record<string, string>;
  agent: string;
  key: string;
  priority: number;
  result?: Payload;
  input?: Payload;
  roles: AppRole[];
  steps: AppStep[];
  recoveries: AppRecovery[];
  branches: AppBranch[];
  rollbacks: AppRollback[];
  orphanedSteps: AppAffectedStep[];
  workflow: string;
}

export interface AppWaitRequest {
  id: string;
  orPaused: boolean;
  details: boolean;
}

export interface AppListRequest {
  app: string;
  status: number[];
  labels: Record<string, string>;
  sinceMs: bigint;
  limit: number;
  pageToken: string;
  search: string;
}

export interface AppListReply {
  sessions: AppSession[];
  nextPageToken: string;
}

export interface AppSignalRequest {
  requestId: Buffer;
  id: string;
  role: string;
  label: string;
  payload?: Payload;
  question: bigint;
}

export interface AppSignalReply {
  buffered: boolean;
}

export interface AppSendRequest {
  requestId: Buffer;
  id: string;
  name: string;
  payload?: Payload;
  question: bigint;
  role: string;
  idempotencyKey: string;
}

export interface Payload {
  contentType: string;
  data: Buffer;
}

export interface AppQueryRequest {
  id: string;
  role: string;
  waitMs: bigint;
}

export interface AppQueryReply {
  value?: Payload;
  role: string;
}

export interface AppControlRequest {
  requestId: Buffer;
  id: string;
  action: number;
  reason: string;
  sizes: Record<string, number>;
  rollback: boolean;
  force: boolean;
}

export interface AppControlReply {
  unchecked: string;
}

export interface AppRewindRequest {
  requestId: Buffer;
  id: string;
  role: string;
  step: string;
  upgrade: boolean;
  dryRun: boolean;
  forkAs: string;
  force: boolean;
}

export interface AppRewindReply {
  plan?: AppRollback;
  created: boolean;
  unchecked: string;
}

export interface AppOutputsRequest {
  id: string;
  role: string;
  after: bigint;
  follow: boolean;
}

export interface AppOutput {
  number: bigint;
  payload?: Payload;
}

export interface AppStreamRequest {
  id: string;
  role: string;
  after: bigint;
}

export interface AppStreamEvent {
  cursor: bigint;
  role: string;
  scope: string;
  index: bigint;
  payload?: Payload;
  retracted: boolean;
}

export interface AppLogsRequest {
  id: string;
  after: bigint;
  follow: boolean;
}

export interface AppLogLine {
  number: bigint;
  timeMs: bigint;
  role: string;
  level: string;
  text: string;
}

export interface AppRole {
  name: string;
  external: boolean;
  outputs: bigint;
  question?: AppQuestion;
  agents: string[];
  waits: AppQuestion[];
  published?: Payload;
}

export interface AppStep {
  role: string;
  name: string;
  attempts: number;
  succeeded: boolean;
  running: boolean;
  errors: string[];
  timeMs: bigint;
  retrying: boolean;
}

export interface AppRecovery {
  timeMs: bigint;
  cause: string;
  restarted: string[];
  unaffected: string[];
}

export interface AppBranch {
  timeMs: bigint;
  role: string;
  trigger: string;
  question: bigint;
}

export interface AppRollback {
  timeMs: bigint;
  origin: string;
  cause: string;
  cuts: AppCut[];
  unaffected: string[];
  steps: AppAffectedStep[];
  messages: AppRollbackMessage[];
}

export interface AppAffectedStep {
  role: string;
  key: string;
  name: string;
  fate: string;
}

export interface AppQuestion {
  number: bigint;
  sender: string;
  label: string;
  payload?: Payload;
  answers: string[];
  expiresMs: bigint;
  typeName: string;
  exclusive: boolean;
}

export interface AppCut {
  role: string;
  fromPosition: bigint;
  toPosition: bigint;
  reason: string;
}

export interface AppRollbackMessage {
  sender: string;
  receiver: string;
  label: string;
  sentPosition?: bigint;
  receivedPosition?: bigint;
  undone: boolean;
}

export interface Methods {
  Start: [AppStartRequest, AppStartReply];
  Get: [AppGetRequest, AppSession];
  Wait: [AppWaitRequest, AppSession];
  List: [AppListRequest, AppListReply];
  Signal: [AppSignalRequest, AppSignalReply];
  Send: [AppSendRequest, AppSignalReply];
  Ask: [AppSendRequest, Payload];
  Query: [AppQueryRequest, AppQueryReply];
  Control: [AppControlRequest, AppControlReply];
  Rewind: [AppRewindRequest, AppRewindReply];
  Outputs: [AppOutputsRequest, AppOutput];
  Stream: [AppStreamRequest, AppStreamEvent];
  Logs: [AppLogsRequest, AppLogLine];
}

export const METHODS = {
  Start: ["AppStartRequest", "AppStartReply"],
  Get: ["AppGetRequest", "AppSession"],
  Wait: ["AppWaitRequest", "AppSession"],
  List: ["AppListRequest", "AppListReply"],
  Signal: ["AppSignalRequest", "AppSignalReply"],
  Send: ["AppSendRequest", "AppSignalReply"],
  Ask: ["AppSendRequest", "Payload"],
  Query: ["AppQueryRequest", "AppQueryReply"],
  Control: ["AppControlRequest", "AppControlReply"],
  Rewind: ["AppRewindRequest", "AppRewindReply"],
  Outputs: ["AppOutputsRequest", "AppOutput"],
  Stream: ["AppStreamRequest", "AppStreamEvent"],
  Logs: ["AppLogsRequest", "AppLogLine"],
} as const;

export const MESSAGES = {
  AppStartRequest: {
    app: [1, "string"],
    id: [2, "string"],
    input: [3, "Payload", "optional"],
    timeoutMs: [4, "uint64"],
    delayMs: [5, "uint64"],
    labels: [6, "string", "map"],
    sizes: [15, "uint32", "map"],
    revision: [16, "uint64"],
    signal: [120, "string"],
    signalPayload: [121, "Payload", "optional"],
    reuseFinished: [122, "bool"],
    requestId: [123, "bytes"],
    traceparent: [150, "string"],
    tracestate: [151, "string"],
    key: [140, "string"],
    priority: [141, "int32"],
    debounceMs: [142, "uint64"],
  },
  AppStartReply: {
    created: [1, "bool"],
    debouncedId: [140, "string"],
  },
  AppGetRequest: {
    id: [1, "string"],
  },
  AppSession: {
    id: [1, "string"],
    app: [2, "string"],
    revision: [3, "uint64"],
    status: [4, "uint32"],
    reason: [5, "string"],
    startedMs: [6, "uint64"],
    finishedMs: [7, "uint64"],
    labels: [8, "string", "map"],
    agent: [9, "string"],
    key: [140, "string"],
    priority: [141, "int32"],
    result: [10, "Payload", "optional"],
    input: [11, "Payload", "optional"],
    roles: [12, "AppRole", "repeated"],
    steps: [13, "AppStep", "repeated"],
    recoveries: [14, "AppRecovery", "repeated"],
    branches: [15, "AppBranch", "repeated"],
    rollbacks: [100, "AppRollback", "repeated"],
    orphanedSteps: [101, "AppAffectedStep", "repeated"],
    workflow: [120, "string"],
  },
  AppWaitRequest: {
    id: [1, "string"],
    orPaused: [2, "bool"],
    details: [3, "bool"],
  },
  AppListRequest: {
    app: [1, "string"],
    status: [2, "uint32", "repeated"],
    labels: [3, "string", "map"],
    sinceMs: [4, "uint64"],
    limit: [5, "uint32"],
    pageToken: [6, "string"],
    search: [7, "string"],
  },
  AppListReply: {
    sessions: [1, "AppSession", "repeated"],
    nextPageToken: [2, "string"],
  },
  AppSignalRequest: {
    requestId: [1, "bytes"],
    id: [2, "string"],
    role: [3, "string"],
    label: [4, "string"],
    payload: [5, "Payload", "optional"],
    question: [6, "uint64"],
  },
  AppSignalReply: {
    buffered: [1, "bool"],
  },
  AppSendRequest: {
    requestId: [1, "bytes"],
    id: [2, "string"],
    name: [3, "string"],
    payload: [4, "Payload", "optional"],
    question: [5, "uint64"],
    role: [6, "string"],
    idempotencyKey: [7, "string"],
  },
  Payload: {
    contentType: [1, "string"],
    data: [2, "bytes"],
  },
  AppQueryRequest: {
    id: [1, "string"],
    role: [2, "string"],
    waitMs: [3, "uint64"],
  },
  AppQueryReply: {
    value: [1, "Payload", "optional"],
    role: [2, "string"],
  },
  AppControlRequest: {
    requestId: [1, "bytes"],
    id: [2, "string"],
    action: [3, "uint32"],
    reason: [4, "string"],
    sizes: [5, "uint32", "map"],
    rollback: [100, "bool"],
    force: [160, "bool"],
  },
  AppControlReply: {
    unchecked: [1, "string"],
  },
  AppRewindRequest: {
    requestId: [1, "bytes"],
    id: [2, "string"],
    role: [3, "string"],
    step: [4, "string"],
    upgrade: [5, "bool"],
    dryRun: [6, "bool"],
    forkAs: [7, "string"],
    force: [8, "bool"],
  },
  AppRewindReply: {
    plan: [1, "AppRollback", "optional"],
    created: [2, "bool"],
    unchecked: [3, "string"],
  },
  AppOutputsRequest: {
    id: [1, "string"],
    role: [2, "string"],
    after: [3, "uint64"],
    follow: [4, "bool"],
  },
  AppOutput: {
    number: [1, "uint64"],
    payload: [2, "Payload", "optional"],
  },
  AppStreamRequest: {
    id: [1, "string"],
    role: [2, "string"],
    after: [3, "uint64"],
  },
  AppStreamEvent: {
    cursor: [1, "uint64"],
    role: [2, "string"],
    scope: [3, "string"],
    index: [4, "uint64"],
    payload: [5, "Payload", "optional"],
    retracted: [6, "bool"],
  },
  AppLogsRequest: {
    id: [1, "string"],
    after: [2, "uint64"],
    follow: [3, "bool"],
  },
  AppLogLine: {
    number: [1, "uint64"],
    timeMs: [2, "uint64"],
    role: [3, "string"],
    level: [4, "string"],
    text: [5, "string"],
  },
  AppRole: {
    name: [1, "string"],
    external: [2, "bool"],
    outputs: [3, "uint64"],
    question: [4, "AppQuestion", "optional"],
    agents: [5, "string", "repeated"],
    waits: [120, "AppQuestion", "repeated"],
    published: [121, "Payload", "optional"],
  },
  AppStep: {
    role: [1, "string"],
    name: [2, "string"],
    attempts: [3, "uint32"],
    succeeded: [4, "bool"],
    running: [5, "bool"],
    errors: [6, "string", "repeated"],
    timeMs: [7, "uint64"],
    retrying: [8, "bool"],
  },
  AppRecovery: {
    timeMs: [1, "uint64"],
    cause: [2, "string"],
    restarted: [3, "string", "repeated"],
    unaffected: [4, "string", "repeated"],
  },
  AppBranch: {
    timeMs: [1, "uint64"],
    role: [2, "string"],
    trigger: [3, "string"],
    question: [4, "uint64"],
  },
  AppRollback: {
    timeMs: [1, "uint64"],
    origin: [2, "string"],
    cause: [3, "string"],
    cuts: [4, "AppCut", "repeated"],
    unaffected: [5, "string", "repeated"],
    steps: [6, "AppAffectedStep", "repeated"],
    messages: [7, "AppRollbackMessage", "repeated"],
  },
  AppAffectedStep: {
    role: [1, "string"],
    key: [2, "string"],
    name: [3, "string"],
    fate: [4, "string"],
  },
  AppQuestion: {
    number: [1, "uint64"],
    sender: [2, "string"],
    label: [3, "string"],
    payload: [4, "Payload", "optional"],
    answers: [5, "string", "repeated"],
    expiresMs: [6, "uint64"],
    typeName: [120, "string"],
    exclusive: [121, "bool"],
  },
  AppCut: {
    role: [1, "string"],
    fromPosition: [2, "uint64"],
    toPosition: [3, "uint64"],
    reason: [4, "string"],
  },
  AppRollbackMessage: {
    sender: [1, "string"],
    receiver: [2, "string"],
    label: [3, "string"],
    sentPosition: [4, "uint64", "optional"],
    receivedPosition: [5, "uint64", "optional"],
    undone: [6, "bool"],
  },
} as const;
