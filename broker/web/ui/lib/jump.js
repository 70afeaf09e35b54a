// The search field, and keyboard shortcuts.
import { api } from "./api.js";
import { h } from "./dom.js";
import { encode } from "./format.js";
import { link } from "../pages/parts.js";

const field = document.querySelector("#jump");
const hints = document.querySelector("#jump-list");
const GO = { o: "#/", f: "#/flow", s: "#/find", t: "#/topics", g: "#/groups", p: "#/pipelines", q: "#/sql", c: "#/cluster", h: "#/history" };
/** How long `g` waits for a second key. */
const SECOND_KEY_MS = 1200;
let suggestions = [];
let chosen = 0;
let latestRequest = 0;

const go = (href) => {
  field.value = "";
  suggestions = [];
  show();
  field.blur();
  location.hash = href;
};

function show() {
  chosen = Math.max(0, Math.min(chosen, suggestions.length - 1));
  const option = ([name, kind, href], at) =>
    h(
      "li",
      { role: "option", id: `hint-${at}`, "aria-selected": String(at === chosen), onpointerdown: () => go(href) },
      name,
      h("span", { class: "soft" }, kind),
    );
  hints.replaceChildren(...suggestions.map(option));
  hints.hidden = !suggestions.length;
  field.setAttribute("aria-expanded", String(suggestions.length > 0));
  if (suggestions.length) field.setAttribute("aria-activedescendant", `hint-${chosen}`);
  else field.removeAttribute("aria-activedescendant");
}

/** Suggests names that contain the text, and a search for it. */
async function suggest() {
  const text = field.value.trim();
  const request = ++latestRequest;
  if (!text) {
    suggestions = [];
    return show();
  }
  const names = await api("names", { q: text }).catch(() => []);
  if (request !== latestRequest) return;
  suggestions = names.map(([kind, name]) => [name, kind, link(kind, name)]);
  suggestions.push([`Find “${text}”`, "all topics", `#/find?text=${encode(text)}`]);
  show();
}

field.oninput = () => {
  chosen = 0;
  suggest();
};
field.onfocus = suggest;
field.onblur = () => {
  hints.hidden = true;
};
field.onkeydown = async (event) => {
  if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    chosen += event.key === "ArrowDown" ? 1 : -1;
    show();
    event.preventDefault();
  } else if (event.key === "Enter") {
    // After fast typing, the suggestions may be older than the text.
    await suggest();
    if (suggestions[chosen]) go(suggestions[chosen][2]);
  } else if (event.key === "Escape") {
    field.value = "";
    field.blur();
  }
};

let firstKeyAt = 0;
addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, select, textarea")) return;
  const step = { j: 1, k: -1 }[event.key];
  if (Date.now() - firstKeyAt < SECOND_KEY_MS && GO[event.key]) {
    firstKeyAt = 0;
    location.hash = GO[event.key];
  } else if (event.key === "g") firstKeyAt = Date.now();
  else if (event.key === "/") {
    event.preventDefault();
    field.focus();
  } else if (event.key === "?") document.querySelector("#keys").showModal();
  else if (event.key === "Escape") document.querySelector("#back")?.click();
  else if (step) {
    const rows = [...document.querySelectorAll("main [data-row]")].filter((row) => row.getClientRects().length);
    const at = rows.indexOf(document.activeElement);
    rows[Math.max(0, Math.min(rows.length - 1, at + step))]?.focus();
  }
});
