// The login of this tab. Its token is not a cookie, which the browser would send with the requests of other pages.
import { h } from "./dom.js";

const KEY = "vltava";
const token = () => sessionStorage.getItem(KEY);
const logout = document.querySelector("#logout");

/** The headers that say who sends a request. */
export const credentials = () => (token() ? { authorization: `Bearer ${token()}` } : {});

/** A page to log in; `next` is called afterwards. */
export function loginPage(reason, next) {
  const message = h("p", { class: "soft", role: "alert" }, reason);
  const field = (name, label, type, autocomplete) =>
    h("label", null, label, h("input", { name, type, autocomplete, required: "" }));
  async function submit(event) {
    event.preventDefault();
    const response = await fetch("console/api/login", {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(Object.fromEntries(new FormData(event.target))),
    });
    const body = await response.json();
    if (!body.token) return void (message.textContent = body.error);
    sessionStorage.setItem(KEY, body.token);
    next();
  }
  // A token of the identity provider is used as it is. If it is invalid, this page appears again.
  function submitToken(event) {
    event.preventDefault();
    sessionStorage.setItem(KEY, new FormData(event.target).get("token").replace(/^\s*Bearer |[^\w.-]/gi, ""));
    next();
  }
  return [
    h("h1", null, "Log in"),
    message,
    h(
      "form",
      { class: "login", onsubmit: submit },
      field("user", "User", "text", "username"),
      field("password", "Password", "password", "current-password"),
      h("button", { class: "main" }, "Log in"),
    ),
    h(
      "form",
      { class: "login", onsubmit: submitToken },
      field("token", "Or a token of your identity provider", "password", "off"),
      h("button", null, "Log in with the token"),
    ),
  ];
}

/** Shows the button to log out if a user is logged in. */
export const showLogout = () => void (logout.hidden = !token());

logout.onclick = () => {
  sessionStorage.removeItem(KEY);
  location.reload();
};
