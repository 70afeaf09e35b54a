// Sends requests to the broker.
import { credentials } from "./login.js";

/** Sends a request to the broker. An error response throws with `isFromBroker`, and with `needsLogin` for 401. */
export async function api(path, query) {
  const search = query ? `?${new URLSearchParams(Object.entries(query).filter(([, value]) => value != null))}` : "";
  return read(await fetch(`console/api/${path}${search}`, { headers: credentials() }));
}

/** Sends JSON, to change something. Errors are those of `api`. */
export async function send(path, body) {
  return read(await post(`console/api/${path}`, body));
}

/** Sends JSON, and yields the complete lines of the response whenever some arrive. Errors are those of `api`. */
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

function post(path, body, signal) {
  const headers = { "content-type": "application/json", ...credentials() };
  return fetch(path, { method: "POST", headers, body: JSON.stringify(body), signal });
}

async function read(response) {
  const body = await response.json();
  if (body?.error) throw Object.assign(new Error(body.error), { isFromBroker: true, needsLogin: response.status === 401 });
  return body;
}
