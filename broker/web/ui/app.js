// Shows and refreshes pages.
import { cluster } from "./pages/cluster.js";
import { h, morph, nodes } from "./lib/dom.js";
import { find } from "./pages/find.js";
import { flow } from "./pages/flow.js";
import { group, groups } from "./pages/groups.js";
import { history } from "./pages/history.js";
import "./lib/jump.js";
import { loginPage, showLogout } from "./lib/login.js";
import { overview } from "./pages/overview.js";
import { pipelines } from "./pages/pipelines.js";
import { sql } from "./pages/sql.js";
import { topic, topics } from "./pages/topics.js";

const PAGES = { "": overview, flow, find, topics, topic, groups, group, pipelines, sql, cluster, history };
/** The view that a page belongs to. */
const PARENT = { topic: "topics", group: "groups" };
const REFRESH_MS = 2000;
/** Pages that are not refreshed. */
const STATIC = new Set(["find", "sql"]);

const main = document.querySelector("#main");
const offline = document.querySelector("#offline");
let timer = 0;
let latestRequest = 0;
let shown;

function address() {
  const [path, query = ""] = location.hash.slice(2).split("?");
  const [page, ...name] = path.split("/");
  return { path, page, name: decodeURIComponent(name.join("/")), query: new URLSearchParams(query) };
}

async function show(isRefresh) {
  clearTimeout(timer);
  const request = ++latestRequest;
  const { path, page, name, query } = address();
  let isStatic = STATIC.has(page);
  showLogout();
  try {
    const [title, ...content] = await (PAGES[page] ?? overview)(query, name);
    if (request !== latestRequest) return;
    document.title = `${title} · Vltava`;
    put(nodes(content), isRefresh);
    offline.hidden = true;
    if (!isRefresh && shown !== path) {
      scrollTo(0, 0);
      // Keep the focus in the search field.
      if (document.activeElement?.id !== "jump") {
        if (page === "find" && !query.size) document.querySelector("#find-text")?.focus();
        else if (shown !== undefined) main.focus({ preventScroll: true });
      }
    }
    shown = path;
  } catch (error) {
    if (request !== latestRequest) return;
    if (error.needsLogin) {
      // Rebuilt, because the old one may be half filled in.
      isStatic = true;
      main.replaceChildren(...loginPage(error.message, () => show(false)));
      main.querySelector("input").focus();
    } else if (error.isFromBroker) put([h("h1", null, error.message), h("p", null, h("a", { href: "#/" }, "Go to the overview"))]);
    else {
      offline.hidden = false;
      offline.textContent = "The broker does not respond. This page shows old data, and retries automatically.";
    }
  }
  for (const link of document.querySelectorAll("nav a")) {
    const isHere = link.getAttribute("href").slice(2) === (PARENT[page] ?? page);
    if (isHere) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  if (!isStatic) timer = setTimeout(() => document.hidden || show(true), REFRESH_MS);
}

/** Changes the page in place. If the focused row moves, the focus follows. */
function put(content, isRefresh) {
  const focused = document.activeElement?.getAttribute("href");
  morph(main, content);
  if (isRefresh && focused && focused !== document.activeElement?.getAttribute("href"))
    main.querySelector(`[href="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
}

addEventListener("hashchange", () => show(false));
document.addEventListener("visibilitychange", () => document.hidden || show(true));
show(false);
