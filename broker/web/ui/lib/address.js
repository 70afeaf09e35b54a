// The address of the page, `#/AREA[/NAME][?QUERY]`. It has all state that matters, so that a link can be shared.

/** A query without absent values, from an object or from `URLSearchParams`. */
export function parameters(query) {
  const entries = query instanceof URLSearchParams ? [...query] : Object.entries(query ?? {});
  return new URLSearchParams(entries.filter(([, value]) => value != null && value !== ""));
}

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** `{ path, area, name, query }` of the current address. `name` is decoded, and "" on a list. */
export function address() {
  const [, path, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/s);
  const [area, ...name] = path.split("/");
  return { path, area, name: decode(name.join("/")), query: new URLSearchParams(query) };
}

/** `href("topics", { q: "a" })`, or with a name `href(["topics", name], { tab: "records" })`. */
export function href(path, query) {
  const text = Array.isArray(path) ? path.map(encodeURIComponent).join("/") : path.replace(/^#?\//, "");
  const search = String(parameters(query));
  return `#/${text}${search && `?${search}`}`;
}

/** The current address with some parameters changed; `null` removes one. */
export function withQuery(changes) {
  const { path, query } = address();
  return href(path, { ...Object.fromEntries(query), ...changes });
}

/** Changes some parameters, and shows the page. With `replace`, the back button skips the old address. */
export function setQuery(changes, { replace = false } = {}) {
  if (replace) location.replace(withQuery(changes));
  else location.hash = withQuery(changes);
}

/** Opens another page. The arguments are those of `href`. */
export const go = (path, query) => void (location.hash = href(path, query));

/** Loads the data of the page again. */
export const refresh = () => void dispatchEvent(new Event("refresh"));
