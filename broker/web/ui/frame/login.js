// The page to log in.
import { refresh } from "../lib/address.js";
import { send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { notice } from "../lib/layout.js";
import { isLoggedIn, logIn, userName } from "../lib/session.js";

/** The dialogs with a form that were open when a login expired, and whose login that was. */
let interrupted = [];

function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog[open]")) {
    if (dialog.querySelector("form")) interrupted.push({ dialog, user: userName() });
    dialog.close();
  }
}

/** After a login, the same user gets back what was typed. */
export function reopenForms() {
  for (const { dialog } of interrupted.filter(({ user }) => user === userName())) {
    dialog.querySelector("[role=alert]")?.replaceChildren();
    document.body.appendChild(dialog).showModal();
  }
  interrupted = [];
}

/** Closes all dialogs. `reason` is why the broker rejected the last request. */
export function loginPage(reason) {
  closeDialogs();
  const message = h("div", { role: "alert" }, isLoggedIn() && notice("critical", reason));
  async function submitPassword(event) {
    event.preventDefault();
    const entered = Object.fromEntries(new FormData(event.target));
    try {
      logIn((await send("login", entered)).token, entered.user);
      refresh();
    } catch (error) {
      message.replaceChildren(notice("critical", error.message));
    }
  }
  // A token of the identity provider is used as it is. If it is invalid, this page appears again.
  function submitToken(event) {
    event.preventDefault();
    logIn(new FormData(event.target).get("token").replace(/^\s*Bearer |[^\w.-]/gi, ""));
    refresh();
  }
  return h(
    "div",
    { class: "login" },
    h("img", { src: "console/icon.svg", alt: "", width: 40, height: 40 }),
    h("h1", null, "Log in to Vltava"),
    message,
    h(
      "form",
      { onsubmit: submitPassword },
      field({ name: "user", label: "User", autocomplete: "username", required: true }),
      field({
        name: "password",
        label: "Password",
        type: "password",
        autocomplete: "current-password",
        required: true,
      }),
      h("button", { class: "button primary" }, "Log in"),
    ),
    h("p", { class: "divider" }, "or"),
    h(
      "form",
      { onsubmit: submitToken },
      field({ name: "token", label: "Token of your identity provider", type: "password" }),
      h("button", { class: "button" }, "Log in with the token"),
    ),
  );
}
