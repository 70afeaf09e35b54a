// The search field: jumps to a page or a name, or finds records.
import { href } from "../lib/address.js";
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capital } from "../lib/format.js";
import { code, hrefOf } from "../lib/names.js";
import { ROUTES, hrefOfRoute } from "../routes.js";

const field = document.querySelector("#jump");
const hints = document.querySelector("#jump-list");
/** `[content, kind, address]`. */
let suggestions = [];
let chosen = 0;
let latestRequest = 0;

function open(to) {
  field.value = "";
  document.querySelector("#main").focus({ preventScroll: true });
  location.hash = to;
}

function show() {
  chosen = Math.max(0, Math.min(chosen, suggestions.length - 1));
  const option = ([content, kind, to], at) =>
    h(
      "li",
      { role: "option", id: `hint-${at}`, "aria-selected": String(at === chosen), onpointerdown: () => open(to) },
      h("span", null, content),
      h("span", { class: "soft" }, kind),
    );
  hints.replaceChildren(...suggestions.map(option));
  hints.hidden = !suggestions.length;
  field.setAttribute("aria-expanded", String(suggestions.length > 0));
  if (suggestions.length) field.setAttribute("aria-activedescendant", `hint-${chosen}`);
  else field.removeAttribute("aria-activedescendant");
}

/** Suggests names and pages that contain the text, and a search for it. */
async function suggest() {
  const text = field.value.trim();
  const request = ++latestRequest;
  const names = text ? await api("names", { q: text }).catch(() => []) : [];
  if (request !== latestRequest) return;
  const pages = ROUTES.filter((route) => route.label.toLowerCase().startsWith(text.toLowerCase()));
  const all = [
    ...names.map(([kind, name]) => [code(name), capital(kind), hrefOf(kind, name)]),
    ...pages.map((route) => [route.label, "Page", hrefOfRoute(route)]),
    [`Find “${text}”`, "Records of all topics", href("find", { text })],
  ];
  suggestions = text ? all : [];
  show();
}

field.oninput = () => {
  chosen = 0;
  suggest();
};
field.onfocus = suggest;
field.onblur = () => {
  latestRequest++;
  suggestions = [];
  show();
};
field.onkeydown = async (event) => {
  if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    chosen += event.key === "ArrowDown" ? 1 : -1;
    show();
    event.preventDefault();
  } else if (event.key === "Enter") {
    // After fast typing, the suggestions may be older than the text.
    await suggest();
    if (suggestions[chosen]) open(suggestions[chosen][2]);
  } else if (event.key === "Escape") {
    field.value = "";
    field.blur();
  }
};
