/** Recognises the errors after which a request may have taken effect: timeouts and lost connections. */

/** The `code`s of Node, of undici behind `fetch`, and of axios. */
const LOST_CODES = new Set<unknown>([
  "ECONNRESET", "ECONNABORTED", "ENETRESET", "EPIPE", "ETIMEDOUT", "ESOCKETTIMEDOUT", "ERR_SOCKET_TIMEOUT", "ERR_STREAM_PREMATURE_CLOSE",
  "UND_ERR_SOCKET", "UND_ERR_HEADERS_TIMEOUT", "UND_ERR_BODY_TIMEOUT", "UND_ERR_RES_CONTENT_LENGTH_MISMATCH",
]);
const UNSENT_CODES = new Set<unknown>(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "ERR_SOCKET_CONNECTION_TIMEOUT", "UND_ERR_CONNECT_TIMEOUT"]);
const UNSENT_SYSCALLS = new Set<unknown>(["connect", "getaddrinfo"]);
/** `DEADLINE_EXCEEDED` and `UNAVAILABLE`, which gRPC also gives to a refused connection. */
const LOST_GRPC_CODES = new Set<unknown>([4, 14]);

const { DOMException } = globalThis as unknown as { DOMException: new () => { name: string } };

type Fields = Partial<Record<"name" | "code" | "syscall" | "cause" | "metadata", unknown>>;

/** Whether the error, or one that has led to it, leaves open if a request has taken effect. */
export function isLostReply(error: unknown): boolean {
  const chain = chainOf(error);
  const members = chain.flatMap((it) => (it instanceof AggregateError ? (it.errors as unknown[]) : []));
  // Node gives the `AggregateError` of a connection the code of its first address, so only the members count.
  if (members.length > 0) return members.some(isLostReply);
  return chain.some(isLost) && !chain.some(({ code, syscall }) => UNSENT_CODES.has(code) || UNSENT_SYSCALLS.has(syscall));
}

function chainOf(error: unknown): Fields[] {
  const chain: Fields[] = [];
  for (let it = error; typeof it === "object" && it !== null && !chain.includes(it); it = (it as Fields).cause) chain.push(it);
  return chain;
}

function isLost(error: Fields): boolean {
  // `AbortSignal.timeout`, or the app's own controller, has ended a request that may have been sent.
  if (error instanceof DOMException) return error.name === "TimeoutError" || error.name === "AbortError";
  return LOST_CODES.has(error.code) || error.code === "ABORT_ERR" || ("metadata" in error && LOST_GRPC_CODES.has(error.code));
}
