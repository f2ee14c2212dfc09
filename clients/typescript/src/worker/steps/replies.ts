/** Reads the evidence in an error and its causes: timeouts and lost connections, failures to connect, and HTTP statuses. */

const LOST_CODES = new Set<unknown>([
  // Node, and undici behind `fetch`.
  "ECONNRESET", "ECONNABORTED", "ENETRESET", "EPIPE", "ETIMEDOUT", "ESOCKETTIMEDOUT", "ERR_SOCKET_TIMEOUT", "ERR_STREAM_PREMATURE_CLOSE", "ABORT_ERR",
  "UND_ERR_SOCKET", "UND_ERR_HEADERS_TIMEOUT", "UND_ERR_BODY_TIMEOUT", "UND_ERR_RES_CONTENT_LENGTH_MISMATCH",
  // SQLSTATE: the connection has failed, the outcome of a commit or statement is unknown, or PostgreSQL has ended the connection.
  "08000", "08006", "08007", "08S01", "40003", "57P01", "57P02",
  // mysql and mysql2, Postgres.js, Prisma, and node-redis 3.
  "PROTOCOL_CONNECTION_LOST", "PROTOCOL_SEQUENCE_TIMEOUT", "CONNECTION_CLOSED", "P1008", "P1017", "UNCERTAIN_STATE",
]);
/** MongoDB and node-redis give these errors no code. */
const LOST_CLASSES = new Set<unknown>(["MongoNetworkError", "MongoNetworkTimeoutError", "SocketClosedUnexpectedlyError"]);
/** pg and ioredis give these neither a code nor a class. */
const LOST_MESSAGES = new Set<unknown>(["Connection terminated unexpectedly", "Query read timeout", "Command timed out"]);
/** `DEADLINE_EXCEEDED` and `UNAVAILABLE`, which gRPC also gives to a refused connection. */
const LOST_GRPC_CODES = new Set<unknown>([4, 14]);

const UNSENT_CODES = new Set<unknown>(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "ERR_SOCKET_CONNECTION_TIMEOUT", "UND_ERR_CONNECT_TIMEOUT"]);
const UNSENT_SYSCALLS = new Set<unknown>(["connect", "getaddrinfo"]);
/** These, and the message of pg's pool, wrap the error of an attempt to connect. */
const UNSENT_CLASSES = new Set<unknown>(["MongoServerSelectionError", "PoolClearedError"]);
const UNSENT_MESSAGE = "Connection terminated due to connection timeout";

const { DOMException } = globalThis as unknown as { DOMException: new () => { name: string } };

type Fields = Partial<Record<string, unknown>>;

/** Whether the error, or one that has led to it, leaves open if a request has taken effect. */
export function isLostReply(error: unknown): boolean {
  const chain = chainOf(error);
  const members = chain.flatMap((it) => (it instanceof AggregateError ? (it.errors as unknown[]) : []));
  // Node gives the `AggregateError` of a connection the code of its first address, so only the members count.
  if (members.length > 0) return members.some(isLostReply);
  return chain.some(isLost) && !chain.some(isUnsent);
}

export function hasFailedToConnect(error: unknown): boolean {
  return causesOf(error).some((it) => isObject(it) && isUnsent(it));
}

/** The error, and all that have led to it. The members of an `AggregateError` take its place. */
export function causesOf(error: unknown): unknown[] {
  const found = new Set([error]);
  const membersOf = (it: unknown): unknown[] => (it instanceof AggregateError && Array.isArray(it.errors) ? it.errors : []);
  for (const link of found) for (const cause of [...chainOf(link), ...membersOf(link)]) found.add(cause);
  return [...found].filter((it) => membersOf(it).length === 0);
}

/** Sequelize keeps the driver's error in `original`, and TypeORM in `driverError`. */
function chainOf(error: unknown): Fields[] {
  const chain: Fields[] = [];
  for (let it = error; isObject(it) && !chain.includes(it); it = it["cause"] ?? it["original"] ?? it["driverError"]) chain.push(it);
  return chain;
}

function isObject(value: unknown): value is Fields {
  return typeof value === "object" && value !== null;
}

function isLost(error: Fields): boolean {
  // `AbortSignal.timeout`, or the app's own controller, has ended a request that may have been sent.
  if (error instanceof DOMException) return error.name === "TimeoutError" || error.name === "AbortError";
  const { code, message } = error;
  if (LOST_CODES.has(code) || LOST_CLASSES.has(error.constructor?.name) || LOST_MESSAGES.has(message)) return true;
  // axios has the same code for a reply that breaks off as for a status from 500 on.
  if (error["isAxiosError"] === true) return code === "ERR_CANCELED" || (code === "ERR_BAD_RESPONSE" && statusOf(error) === undefined);
  return "metadata" in error && LOST_GRPC_CODES.has(code);
}

function isUnsent({ code, syscall, message, constructor }: Fields): boolean {
  const type = (constructor as { name?: string } | undefined)?.name;
  return UNSENT_CODES.has(code) || UNSENT_SYSCALLS.has(syscall) || UNSENT_CLASSES.has(type) || message === UNSENT_MESSAGE;
}

/** The HTTP status of a failure, which the error or its response carries. The AWS SDK keeps it in `$metadata`. */
export function statusOf(error: unknown): number | undefined {
  const holders = isObject(error) ? [error, error["response"], error["$metadata"]].filter(isObject) : [];
  const statuses = holders.flatMap((it) => [it["status"], it["statusCode"], it["httpStatusCode"]]);
  return statuses.find((it): it is number => Number.isInteger(it) && Number(it) >= 400 && Number(it) < 600);
}
