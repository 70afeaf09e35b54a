// Sends requests to the node that serves the console.
//
// An error response throws an `Error` with `isFromBroker`, `status`, `field` (of a form, if any) and `needsLogin`.
// If there is no response, or a proxy reports that it got none, the error has `isOffline`.
import { parameters } from "./address.js";
import { credentials } from "./session.js";

/** How long a read may take. */
const TIMEOUT_MS = 30e3;
let unanswered = new Set();

/** Returns a set that gets the `unanswered` nodes of all reads from now on, until the next call. */
export const collectUnanswered = () => (unanswered = new Set());

/** Reads `/console/api/PATH`. `path` is a string, or parts that are encoded: `["topics", name]`. */
export async function api(path, query, signal) {
  const missing = unanswered;
  const search = String(parameters(query));
  const limit = AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), signal].filter(Boolean));
  const body = await read(await request(`${url(path)}${search && `?${search}`}`, { signal: limit }));
  for (const node of body?.unanswered ?? []) missing.add(node);
  return body;
}

/** Posts JSON to `/console/api/PATH`. */
export const send = async (path, body) => read(await post(url(path), body));

/** Posts JSON to `/PATH`, and yields the complete lines of the response whenever some arrive. */
export async function* lines(path, body, signal) {
  const response = await post(path, body, signal);
  if (!response.ok) await read(response);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; !(chunk = await reader.read()).done; ) {
    const parts = (rest + chunk.value).split("\n");
    rest = parts.pop();
    if (parts.some(Boolean)) yield parts.filter(Boolean);
  }
}

const url = (path) => `console/api/${Array.isArray(path) ? path.map(encodeURIComponent).join("/") : path}`;

function offline(cause) {
  throw Object.assign(new Error("The node does not respond.", { cause }), { isOffline: true });
}

const request = (to, options) =>
  fetch(to, { ...options, headers: { ...options.headers, ...credentials() } }).catch(offline);

const post = (to, body, signal) =>
  request(to, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body), signal });

async function read(response) {
  const { ok, status } = response;
  const text = await response.text().catch(offline);
  // A proxy, or a layer before the console, does not respond with JSON.
  const isJson = response.headers.get("content-type")?.includes("json");
  if (!isJson && [502, 504].includes(status)) offline();
  const body = isJson ? JSON.parse(text) : null;
  if (ok) return body;
  const isPlain = response.headers.get("content-type")?.startsWith("text/plain");
  const message = body?.error ?? ((isPlain && text) || `The request failed with status ${status}.`);
  throw Object.assign(new Error(message), {
    isFromBroker: true,
    status,
    field: body?.field,
    needsLogin: status === 401,
  });
}
