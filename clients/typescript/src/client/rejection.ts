/** Interprets the status of a failed gRPC call. */

import type { IncomingHttpHeaders } from "node:http2";
import { unescape } from "node:querystring";

import * as errors from "../errors.js";
import { Reply } from "./protobuf.js";

const THROTTLED = ["OVERLOADED", "RATE_LIMITED", "DISK_FULL"];
const TRANSIENT = ["NOT_LEADER", "OUTCOME_UNKNOWN", "UNAVAILABLE", ...THROTTLED];
/** By gRPC status, for failures without a reason, which come from the transport or a proxy. */
const REASONS = new Map([
  [3, "INVALID"],
  [7, "FORBIDDEN"],
  [8, "LIMIT"],
  [11, "LIMIT"],
  [12, "UNIMPLEMENTED"],
  [16, "UNAUTHENTICATED"],
]);

/** By HTTP status, for the answers of a proxy that have no gRPC status. The others are retried, also 404: a proxy may lack a route to only one node. */
const PROXY_REASONS = new Map([
  [401, "UNAUTHENTICATED"],
  [403, "FORBIDDEN"],
  [413, "LIMIT"],
]);

/** Why an attempt failed. */
export class Rejection extends Error {
  reason = "UNAVAILABLE";
  leader: string | undefined;
  retryAfterMs: number | undefined;

  static fromTrailers(trailers: IncomingHttpHeaders): Rejection {
    const httpStatus = Number(trailers[":status"] ?? 200);
    if (trailers["grpc-status"] === undefined && httpStatus !== 200) {
      const refusal = new Rejection(`a proxy or another server answered with HTTP status ${httpStatus}`);
      refusal.reason = PROXY_REASONS.get(httpStatus) ?? refusal.reason;
      return refusal;
    }
    const rejection = new Rejection(
      unescape(String(trailers["grpc-message"] ?? "the connection ended without a gRPC status")),
    );
    rejection.reason = REASONS.get(Number(trailers["grpc-status"])) ?? rejection.reason;
    const status = new Reply(Buffer.from(String(trailers["grpc-status-details-bin"] ?? ""), "base64"));
    for (const detail of status.messages(3)) {
      if (detail.string(1).endsWith("/google.rpc.ErrorInfo")) {
        rejection.reason = detail.message(2).string(1);
        rejection.leader = detail.message(2).map(3)["leader_endpoint"];
      } else if (detail.string(1).endsWith("/google.rpc.RetryInfo")) {
        const delay = detail.message(2).message(1);
        rejection.retryAfterMs = delay.number(1) * 1000 + delay.number(2) / 1e6;
      }
    }
    return rejection;
  }

  /** Whether the client retries by itself. */
  get isTransient(): boolean {
    return TRANSIENT.includes(this.reason);
  }

  /** Whether the node works but asks the client to slow down. */
  get isThrottled(): boolean {
    return THROTTLED.includes(this.reason);
  }

  /** The error for the caller. */
  toError(): errors.ClientError {
    const classes = Object.values(errors) as unknown as (typeof errors.ClientError)[];
    const type = classes.find(({ code }) => code === this.reason) ?? errors.ClientError;
    return new type(this.message, this.reason, this.retryAfterMs);
  }
}
