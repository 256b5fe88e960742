// Signs the user in and out, and knows the user's rights.

import { ApiError, get, storeToken, storedToken } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { reload } from "./events.js";
import { notify } from "./notice.js";
import { badge, button, empty, field } from "./widgets.js";

/** @type {Rights} */
const NO_RIGHTS = { may_inspect: false, may_change: false };
let rights = NO_RIGHTS;

/** Reports whether the user may see jobs, pins, cached shares and usage. */
export const canInspect = () => rights.may_inspect;

/** Reports whether the user may change the cluster. */
export const canChange = () => rights.may_change;

/** Fetches the user's rights. Signs the user out if the token has expired or was revoked. */
export async function loadRights() {
  const token = storedToken();
  try {
    const answer = await get("session", token);
    if (token === storedToken()) rights = answer;
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 401 && token !== null)) throw error;
    if (token === storedToken()) storeToken(null);
    notify(`You were signed out: ${error.message}.`, "bad");
    await loadRights();
  }
}

/** Returns the user's role, and the button to sign in or out. */
export function accountControls() {
  const isSignedIn = storedToken() !== null;
  const role = canChange() ? badge("Operator", "accent") : badge(isSignedIn ? "Viewer" : "Read-only");
  return [role, isSignedIn ? button("Sign out", signOut) : button("Sign in", signIn)];
}

/**
 * Returns the placeholder for data that the user may not see.
 * @param {string} subject
 */
export const signInHint = (subject) => empty(`Sign in with a viewer or operator token to see ${subject}.`);

function signIn() {
  openDialog({
    title: "Sign in",
    content: [
      h("p", {}, "This command makes a token. The browser keeps it until you close the tab."),
      h("p", {}, h("code", {}, "millpond token create --role operator")),
      !isSecureContext &&
        h("p", { class: "warn" }, "This connection is not encrypted: others on the network can read the token."),
      field(
        "Token",
        h("input", { name: "token", type: "password", required: true, autocomplete: "off", autofocus: true }),
      ),
    ],
    submit: "Sign in",
    async action(form) {
      const token = String(form.get("token")).trim();
      // Whatever else was in the clipboard must not be sent.
      if (!/^millpond(\.\w+){3}$/.test(token))
        throw new Error("This is not a token: paste only the line that the command prints.");
      rights = await get("session", token);
      storeToken(token);
      return { text: canChange() ? "Signed in as an operator." : "Signed in as a viewer." };
    },
  });
}

function signOut() {
  storeToken(null);
  rights = NO_RIGHTS;
  notify("Signed out.");
  reload();
}
