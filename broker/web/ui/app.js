// Loads the page of the address, and refreshes it.
import "./frame/jump.js";
import { loginPage, reopenForms } from "./frame/login.js";
import { showPlace } from "./frame/sidebar.js";
import { showStatus } from "./frame/status.js";
import { address } from "./lib/address.js";
import { collectUnanswered } from "./lib/api.js";
import { h, morph } from "./lib/dom.js";
import { button, empty } from "./lib/layout.js";
import { prose } from "./lib/names.js";
import { hrefOfRoute, routeOf } from "./routes.js";

const REFRESH_MS = 2000;
/** After this time without a response, the page says that its figures are old. */
const STALE_MS = 4000;

const main = document.querySelector("#main");
/** What `main` shows. `hash` is its address, and `path` is that without the query. */
let shown = { unanswered: [] };
let isPaused = false;
let latestRequest = 0;
let timer = 0;
/** Aborted when the address changes. */
let visit = new AbortController();

function toggle() {
  isPaused = !isPaused;
  if (isPaused) report();
  else show();
}

const report = (failure) => showStatus({ ...shown, isPaused, failure, toggle });
const notFound = () => Object.assign(new Error("There is no such page."), { status: 404, isFromBroker: true });

async function load(route, { name, query }) {
  const { signal } = visit;
  if (!route) throw notFound();
  const module = await import(`./pages/${route.path}.js`);
  const page = name ? module.detail : module.page;
  if (!page) throw notFound();
  return page({ name, query, signal });
}

function errorPage(error, route, name) {
  const titles = { 400: "This address is not valid", 403: "You may not see this", 404: "Not found" };
  const back = name && route ? route : routeOf("");
  const action = titles[error.status]
    ? h("a", { class: "button", href: hrefOfRoute(back) }, `Go to ${back.label}`)
    : button("Reload", () => location.reload());
  const title = titles[error.status] ?? "Cannot load this page";
  const state = empty({ icon: error.status === 403 ? "acls" : "warning", title, text: prose(error.message), action });
  return { title, content: [h("h1", { class: "unseen" }, title), state] };
}

/** Shows a page. The same page is changed in place; another starts at its top. */
function put({ title, content }, path, state) {
  const isNew = path !== shown.path;
  document.title = `${title} · Vltava`;
  document.body.classList.toggle("logged-out", path === null);
  if (isNew) main.replaceChildren();
  morph(main, content);
  if (isNew) {
    scrollTo(0, 0);
    const target = main.querySelector("[data-autofocus], .login input") ?? (shown.path !== undefined && main);
    if (target && document.activeElement?.id !== "jump") target.focus({ preventScroll: true });
  }
  shown = { path, hash: location.hash, unanswered: [], ...state };
  report();
}

/** Shows why a page cannot be loaded. Returns whether to try again. */
function fail(error, route, { path, name }) {
  if (error.needsLogin) {
    shown.path = undefined;
    put({ title: "Log in", content: loginPage(error.message) }, null);
    return false;
  }
  if (!error.isFromBroker && !error.isOffline) reportError(error);
  const isTemporary = error.isOffline || error.status === 429 || error.status >= 500;
  if (isTemporary && shown.hash === location.hash && shown.loadedAt) report(`${error.message} The page keeps trying.`);
  else put(errorPage(error, route, name), path);
  // What is missing may be created, or may not have reached this node yet.
  return isTemporary || error.status === 404;
}

async function show() {
  clearTimeout(timer);
  const request = ++latestRequest;
  const place = address();
  const route = routeOf(place.area);
  const unanswered = collectUnanswered();
  showPlace(route, place.name);
  main.ariaBusy = shown.hash === location.hash ? null : "true";
  timer = setTimeout(() => report("The node has not responded yet."), STALE_MS);
  const [page, error] = await load(route, place).then((loaded) => [loaded], (thrown) => [null, thrown]);
  if (request !== latestRequest) return;
  clearTimeout(timer);
  main.ariaBusy = null;
  const isLive = page ? page.live !== false : fail(error, route, place);
  if (page) put(page, place.path, { isLive, loadedAt: Date.now(), unanswered: [...unanswered].sort((a, b) => a - b) });
  if (!error?.needsLogin) reopenForms();
  if (isLive) timer = setTimeout(() => document.hidden || isPaused || show(), REFRESH_MS);
}

addEventListener("hashchange", () => {
  visit.abort();
  visit = new AbortController();
  isPaused &&= address().path === shown.path;
  show();
});
addEventListener("refresh", show);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isPaused && shown.path !== null && shown.isLive !== false) show();
});
document.querySelector("#not-loaded").remove();
show();
