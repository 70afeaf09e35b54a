// Keyboard shortcuts.
import { h } from "../lib/dom.js";
import { dialog } from "../lib/layout.js";
import { ROUTES, hrefOfRoute } from "../routes.js";

/** How long `g` waits for a second key. */
const SECOND_KEY_MS = 1200;
const GENERAL = [
  ["Jump to a name, or find a record", "/"],
  ["Filter the table", "f"],
  ["Next and previous row", "j", "k"],
  ["Close, or go back to the list", "Esc"],
];
let firstKeyAt = -Infinity;

export function showKeys() {
  const row = ([label, ...keys]) =>
    h("div", null, h("dt", null, label), h("dd", null, keys.map((key) => h("kbd", null, key))));
  const pages = ROUTES.map((route) => [route.label, "g", route.key]);
  dialog("Keyboard shortcuts", [GENERAL, pages].map((all) => h("dl", { class: "keys" }, all.map(row))));
}

/** Moves the focus to the first link or button of another row. */
function moveByRows(step) {
  const rows = [...document.querySelectorAll("main :is(tbody tr, .finding, [data-row])")];
  const target = (row) => (row.matches("a, button") ? row : row.querySelector("a, button"));
  const usable = rows.filter((row) => target(row)?.getClientRects().length);
  const at = usable.findIndex((row) => row.contains(document.activeElement));
  if (usable.length) target(usable[Math.max(0, Math.min(usable.length - 1, at + step))]).focus();
}

const focus = (selector) => document.querySelector(selector)?.focus();
const KEYS = {
  g: () => (firstKeyAt = performance.now()),
  "/": () => focus("#jump"),
  f: () => focus("main .filter input"),
  "?": showKeys,
  j: () => moveByRows(1),
  k: () => moveByRows(-1),
  Escape: () => (document.querySelector("main #back") ?? document.querySelector("#crumbs a"))?.click(),
};

addEventListener("keydown", (event) => {
  if (event.defaultPrevented || document.querySelector("dialog[open]")) return;
  if ((event.ctrlKey || event.metaKey) && event.key === "k") {
    event.preventDefault();
    return focus("#jump");
  }
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, select, textarea")) return;
  const route = performance.now() - firstKeyAt < SECOND_KEY_MS && ROUTES.find((it) => it.key === event.key);
  firstKeyAt = -Infinity;
  if (route) location.hash = hrefOfRoute(route);
  else if (KEYS[event.key]) KEYS[event.key]();
  else return;
  event.preventDefault();
});
