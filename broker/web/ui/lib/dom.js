// Elements from functions, and a page that is changed in place: focus, selection, scrolling and opened parts
// survive each refresh. All text goes through text nodes.

const SVG = new Set(["svg", "path", "line", "circle", "rect", "text", "polyline", "g"]);
/** Handlers that an element may have; a refresh replaces them. */
const HANDLERS = ["onclick", "onsubmit", "oninput", "onchange", "onpointerenter", "onpointerleave", "onfocus", "onblur"];

/** An element. `onclick` and its like are properties, everything else is an attribute. */
export function h(tag, attributes, ...children) {
  const inSvg = SVG.has(tag) || attributes?.svg;
  const element = inSvg
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith("on")) element[name] = value;
    else if (value !== false && value != null && name !== "svg") element.setAttribute(name, value);
  }
  element.append(...nodes(children));
  return element;
}

/** Children without the gaps that conditions leave. */
export const nodes = (children) => children.flat(9).filter((child) => child != null && child !== false);

/** Makes the children of `old` like `fresh`, touching only what differs. */
export function morph(old, fresh) {
  const had = [...old.childNodes];
  fresh.forEach((child, at) => (had[at] ? morphOne(had[at], child) : old.append(child)));
  had.slice(fresh.length).forEach((child) => child.remove());
}

function morphOne(old, fresh) {
  if (typeof fresh === "string") fresh = document.createTextNode(fresh);
  if (old.nodeName !== fresh.nodeName || old.id !== fresh.id) return old.replaceWith(fresh);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes])
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  for (const { name, value } of fresh.attributes)
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const handler of HANDLERS) old[handler] = fresh[handler];
  morph(old, [...fresh.childNodes]);
}
