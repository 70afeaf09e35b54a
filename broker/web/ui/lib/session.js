// The login of this tab. Its token is not a cookie, which the browser would send with the requests of other pages.

const [TOKEN, USER] = ["vltava", "vltava-user"];

/** The headers that say who sends a request. */
export const credentials = () => (isLoggedIn() ? { authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` } : {});
export const isLoggedIn = () => !!sessionStorage.getItem(TOKEN);
/** The name that was typed; "" after a login with a token. */
export const userName = () => sessionStorage.getItem(USER) ?? "";

export function logIn(token, user = "") {
  sessionStorage.setItem(TOKEN, token);
  sessionStorage.setItem(USER, user);
}

export function logOut() {
  sessionStorage.clear();
  location.reload();
}
