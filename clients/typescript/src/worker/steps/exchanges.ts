/**
 * Follows the HTTP requests of step attempts. One that was sent and has no response may have taken effect, whichever error the step's
 * code has made of that, as with `request.destroy(new Error("too slow"))`. Status 504 is no response of the provider either.
 */

import { subscribe } from "node:diagnostics_channel";
import type { ClientRequest } from "node:http";

import { scope } from "./scope.js";

const GATEWAY_TIMEOUT = 504;
/** These have no effect. */
const SAFE_METHODS = new Set(["GET", "HEAD", "OPTIONS", "CONNECT"]);

/** The unanswered requests, by their attempt, and by each request of that attempt. */
const unanswered = new WeakMap<object, Set<object>>();

export function hasUnansweredRequest(attempt: object): boolean {
  return Boolean(unanswered.get(attempt)?.size);
}

function on(channel: string, listener: (request: ClientRequest, response?: { statusCode?: number }) => unknown): void {
  subscribe(channel, (message) => {
    const { request, response } = message as { request: ClientRequest; response?: object };
    listener(request, response);
  });
}

function noteOwner(request: ClientRequest): void {
  const attempt = scope.getStore()?.attempt;
  if (attempt === undefined || SAFE_METHODS.has(request.method)) return;
  const requests = unanswered.get(attempt) ?? new Set();
  unanswered.set(attempt, requests).set(request, requests);
}

const noteSent = (request: object): unknown => unanswered.get(request)?.add(request);

function noteResponse(request: object, response?: { statusCode?: number }): void {
  if (response?.statusCode === GATEWAY_TIMEOUT) return void noteSent(request);
  unanswered.get(request)?.delete(request);
  unanswered.delete(request);
}

on("undici:request:create", noteOwner);
on("undici:client:sendHeaders", noteSent);
on("undici:request:headers", noteResponse);
on("http.client.response.finish", noteResponse);
on("http.client.request.start", (request) => {
  // A response may precede the end of the request.
  if (Reflect.get(request, "res")) return;
  noteOwner(request);
  const { socket } = request;
  if (socket && Reflect.get(socket, "secureConnecting")) socket.once("secureConnect", () => noteSent(request));
  else if (socket?.connecting) socket.once("connect", () => noteSent(request));
  else if (socket?.destroyed === false) noteSent(request);
});
