// The sidebar, which is a drawer on phones, and the path to the page.
import { h, morph } from "../lib/dom.js";
import { icon } from "../lib/icons.js";
import { code } from "../lib/names.js";
import { isLoggedIn, logOut, userName } from "../lib/session.js";
import { ROUTES, hrefOfRoute } from "../routes.js";
import { showKeys } from "./keys.js";

const THEME = "vltava-theme";
const root = document.documentElement;
const menu = document.querySelector("#menu");

function setDrawer(isOpen) {
  document.body.classList.toggle("drawer", isOpen);
  menu.ariaExpanded = String(isOpen);
  if (isOpen) document.querySelector("#areas a").focus();
}

/** Switches between light and dark. Back at the theme of the system, the console follows the system again. */
function switchTheme() {
  if (root.dataset.theme) {
    delete root.dataset.theme;
    return localStorage.removeItem(THEME);
  }
  root.dataset.theme = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  localStorage.setItem(THEME, root.dataset.theme);
}

const tool = (label, sign, onclick) =>
  h("button", { type: "button", class: "quiet", "aria-label": label, title: label, onclick }, icon(sign));

/** Marks where the visitor is. */
export function showPlace(current, name) {
  const item = (route) =>
    h("a", { href: hrefOfRoute(route), "aria-current": route === current && "page" }, icon(route.path), route.label);
  const groups = [...Map.groupBy(ROUTES, (route) => route.group)];
  const group = ([title, routes]) => h("div", null, title && h("p", null, title), routes.map(item));
  morph(document.querySelector("#areas"), groups.map(group));
  morph(document.querySelector("#tools"), [
    h("span", { class: "user" }, isLoggedIn() && [icon("users"), h("span", null, userName() || "Token")]),
    tool("Keyboard shortcuts", "keys", showKeys),
    tool("Switch between light and dark", "theme", switchTheme),
    isLoggedIn() && tool("Log out", "leave", logOut),
  ]);
  const parent = current && name && [h("a", { href: hrefOfRoute(current) }, current.label), icon("right"), code(name)];
  morph(document.querySelector("#crumbs"), parent || h("span", null, current?.label));
}

if (localStorage.getItem(THEME)) root.dataset.theme = localStorage.getItem(THEME);
menu.append(icon("menu"));
menu.onclick = () => setDrawer(true);
document.querySelector("#shade").onclick = () => setDrawer(false);
document.querySelector("#areas").onclick = () => setDrawer(false);
document.querySelector("#sidebar").onkeydown = (event) => {
  if (event.key !== "Escape" || menu.ariaExpanded !== "true") return;
  event.preventDefault();
  setDrawer(false);
  menu.focus();
};
// The address is that of the page, so this cannot be a link to `#main`.
document.querySelector("#skip").onclick = () => document.querySelector("#main").focus();
