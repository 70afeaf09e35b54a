// Sends requests to the broker.
import { credentials } from "./login.js";

/** Sends a request to the broker. An error response throws with `isFromBroker`, and with `needsLogin` for 401. */
export async function api(path, query) {
  const search = query ? `?${new URLSearchParams(Object.entries(query).filter(([, value]) => value != null))}` : "";
  return read(await fetch(`console/api/${path}${search}`, { headers: credentials() }));
}

/** Sends JSON, to change something. Errors are those of `api`. */
export async function send(path, body) {
  const headers = { "content-type": "application/json", ...credentials() };
  return read(await fetch(`console/api/${path}`, { method: "POST", headers, body: JSON.stringify(body) }));
}

async function read(response) {
  const body = await response.json();
  if (body?.error) throw Object.assign(new Error(body.error), { isFromBroker: true, needsLogin: response.status === 401 });
  return body;
}
