// Names of topics, groups and the like. They are untrusted text: set as code, and linked to their pages.
import { href } from "./address.js";
import { h } from "./dom.js";

/** The area of each kind of thing that has a page of its own. */
const PAGES = {
  topic: "topics",
  group: "groups",
  queue: "groups",
  pipeline: "pipelines",
  node: "nodes",
  subject: "schemas",
  transaction: "transactions",
};
/** The area of each kind that is a row of a list. */
const LISTS = { client: "clients", user: "users" };

/** The address of a thing. `kind` is a key of `PAGES` or `LISTS`, "worker" or "cluster". */
export function hrefOf(kind, name, query) {
  if (PAGES[kind]) return href([PAGES[kind], name], query);
  if (LISTS[kind]) return href(LISTS[kind], { q: name, ...query });
  return href(kind === "worker" ? "pipelines" : "nodes", query);
}

export const code = (text) => (text === "" ? h("span", { class: "soft" }, "(empty)") : h("code", null, text));

/** A name that leads to its page. */
export function link(kind, name, query) {
  const shown = kind === "node" ? `Node ${name}` : code(name);
  // A browser removes these from the path of a request, so they have no page.
  if (PAGES[kind] && ["", ".", ".."].includes(name)) return shown;
  return h("a", { class: "name", href: hrefOf(kind, name, query), title: String(name).length > 32 && name }, shown);
}

/** Some names of one kind: the first `max`, and the number of the others. */
export function links(kind, names, max = 3) {
  if (!names.length) return h("span", { class: "soft" }, "–");
  const more = names.length > max && h("span", { class: "soft" }, `+${names.length - max}`);
  return h("span", { class: "names" }, names.slice(0, max).map((name) => [link(kind, name), " "]), more);
}

/** Keeps a number and its unit on one line. */
const tied = (text) => text.replace(/(\d) (?=%|(ms|s|min|h|[kMGT]?B)\b)/g, "$1\u00a0");

/** A text of the broker. What stands in backticks is code, and is linked after a word such as "topic". */
export function prose(text, { linked = true } = {}) {
  const parts = text.split(/`([^`]*)`/);
  return parts.map((part, at) => {
    if (at % 2 === 0) return tied(part);
    const kind = parts[at - 1].match(/\b(topic|group|queue|pipeline|subject|client) $/i)?.[1].toLowerCase();
    // The broker shortens long names, and escapes control characters.
    return linked && kind && !/[…\\]/.test(part) ? link(kind, part) : code(part);
  });
}
