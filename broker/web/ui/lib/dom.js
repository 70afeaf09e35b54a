// Builds elements, and changes a page in place, so that focus, typed text, selection and scrolling survive a refresh.
// All text goes through text nodes.

const SVG = new Set(["svg", "path", "line", "circle", "rect", "text", "polyline", "polygon", "g"]);
/** The names of the handlers that `h` gave to an element. */
const handlers = new WeakMap();
/** The element that a placeholder of `keep` stands for. */
const placeholders = new WeakMap();
const kept = new WeakSet();

/**
 * An element. `onclick` and its like are properties, all else is an attribute; `false` and `null` omit it.
 * `svg: true` is for tags that HTML has too. `style` is an object, because the security policy forbids the attribute.
 */
export function h(tag, attributes, ...children) {
  const { svg, style, ...rest } = attributes ?? {};
  const element =
    SVG.has(tag) || svg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(rest)) {
    if (name.startsWith("on")) {
      element[name] = value || null;
      handlers.set(element, [...(handlers.get(element) ?? []), name]);
    } else if (value !== false && value != null) element.setAttribute(name, value);
  }
  for (const [name, value] of Object.entries(style ?? {})) element.style.setProperty(name, value);
  element.append(...nodes(children));
  return element;
}

/** Children without the gaps that conditions leave. */
export const nodes = (children) => [children].flat(Infinity).filter((child) => child != null && child !== false);

/** A `class` attribute from names and gaps. */
export const classes = (...names) => names.filter(Boolean).join(" ") || null;

/** Puts an element that its owner updates into a page. A refresh does not touch it. */
export function keep(element) {
  const placeholder = h("slot");
  placeholders.set(placeholder, element);
  kept.add(element);
  return placeholder;
}

/** Makes the children of `parent` like `children`, and touches only what differs. */
export function morph(parent, children) {
  const focused = document.activeElement;
  morphChildren(parent, nodes(children));
  for (const slot of parent.querySelectorAll("slot")) slot.replaceWith(placeholders.get(slot));
  // An element that moves loses the focus.
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** Siblings with the same key stand for the same thing. */
function keyOf(node) {
  if (kept.has(node)) return node;
  if (node.nodeType !== Node.ELEMENT_NODE) return node.nodeName;
  return `${node.nodeName} ${node.id || (node.dataset.key ?? node.classList[0])}`;
}

function morphChildren(parent, children) {
  const candidates = Map.groupBy(parent.childNodes, keyOf);
  const wanted = children.map((child) => {
    const fresh = child instanceof Node ? (placeholders.get(child) ?? child) : document.createTextNode(child);
    const old = candidates.get(keyOf(fresh))?.shift() ?? fresh;
    if (old !== fresh) morphNode(old, fresh);
    return old;
  });
  for (const unused of [...candidates.values()].flat()) if (unused.parentNode === parent) unused.remove();
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function morphNode(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // What the user entered stays, until the page gives the control another value.
  if (old.defaultValue !== fresh.defaultValue && old !== document.activeElement) old.value = fresh.defaultValue;
  if (old.defaultChecked !== fresh.defaultChecked) old.checked = fresh.defaultChecked;
  if (old.defaultSelected !== fresh.defaultSelected) old.selected = fresh.defaultSelected;
  const isUsers = (name) => name === "open" && old.nodeName === "DETAILS";
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && !isUsers(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value || isUsers(name)) continue;
    if (name === "style") old.style.cssText = fresh.style.cssText;
    else old.setAttribute(name, value);
  }
  for (const name of [...(handlers.get(old) ?? []), ...(handlers.get(fresh) ?? [])]) old[name] = fresh[name];
  handlers.set(old, handlers.get(fresh));
  morphChildren(old, [...fresh.childNodes]);
}
