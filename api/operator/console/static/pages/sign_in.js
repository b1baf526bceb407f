// The sign-in page: by access key, by LDAP, or through an identity provider (api/operator/console/issuers.py describes
// the steps).

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { busyAttributes, useAction } from "../parts/action.js";
import { callApi } from "../parts/api.js";
import { Problem, useLoaded } from "../parts/fields.js";
import { Icon, Logo } from "../parts/icons.js";

const ATTEMPT_STORAGE_KEY = "trilith-sign-in"; // sessionStorage key for { attempt, place }, where `place` is the URL fragment to return to
const ISSUER_STORAGE_KEY = "trilith-issuer"; // localStorage key for { label, sign_out_url }

// Returns whether an identity provider has just redirected the browser back to the console.
export const isSsoCallback = () => ["code", "error"].some((name) => new URLSearchParams(location.search).has(name));

async function beginSso({ issuer, label }) {
  const { url, attempt, sign_out_url } = await callApi("POST", "/issuers/begin", { issuer, page: location.origin + location.pathname });
  sessionStorage.setItem(ATTEMPT_STORAGE_KEY, JSON.stringify({ attempt, place: location.hash }));
  localStorage.setItem(ISSUER_STORAGE_KEY, JSON.stringify({ label, sign_out_url }));
  location.assign(url);
}

// Completes the sign-in and returns the session. It first removes the authorization code from the URL and the browser
// history.
async function finishSso() {
  const { code, state = "", iss, error, error_description } = Object.fromEntries(new URLSearchParams(location.search));
  const stored = JSON.parse(sessionStorage.getItem(ATTEMPT_STORAGE_KEY));
  sessionStorage.removeItem(ATTEMPT_STORAGE_KEY);
  history.replaceState(null, "", location.pathname + (stored?.place ?? ""));
  if (!stored) throw new Error("This sign-in was not started in this tab. Try again.");
  if (error) throw new Error(`The identity provider refused the sign-in: ${[error, error_description].filter(Boolean).join(": ")}`);
  return callApi("POST", "/issuers/finish", { attempt: stored.attempt, state, code, iss });
}

// Tells the user that the last session has expired or was signed out.
function SessionEndedNotice({ ending: { byUser, byIssuer, warning } }) {
  const { label, sign_out_url } = (byIssuer && JSON.parse(localStorage.getItem(ISSUER_STORAGE_KEY))) || {};
  if (!byUser) return html`<p class="muted" role="status">Your session has ended. Sign in again.</p>`;
  return html`
    <p class="muted" role="status">You are signed out.${label && ` You are still signed in at ${label}.`}
      ${sign_out_url && html` <a href=${sign_out_url}>Sign out there too</a>`}</p>
    ${warning && html`<${Problem} kind="warn" text=${warning} />`}
  `;
}

export function SignIn({ ending, onSession }) {
  const [state, setState] = useState(() => ({ busy: isSsoCallback() && "return" }));
  const issuers = useLoaded(() => callApi("GET", "/issuers"), []).data?.issuers ?? [];
  const hasLdap = useLoaded(() => callApi("GET", "/ldap"), []).data?.offered;
  const [prefersKey, setPrefersKey] = useState(false);
  const byLdap = hasLdap && !prefersKey;
  const first = useRef();
  const { run } = useAction();
  const attempt = (busy, step) => run(async () => {
    setState({ busy });
    try {
      await step();
      setState({});
    } catch (error) {
      setState({ error: error.message, of: busy });
    }
  });
  useEffect(() => {
    document.title = "Sign in – Trilith";
    if (state.busy) attempt("return", async () => onSession(await finishSso()));
    else first.current.focus();
  }, []);
  function submit(event) {
    event.preventDefault();
    const { access_key, secret_key } = Object.fromEntries(new FormData(event.target));
    const [path, body] = byLdap
      ? ["/ldap", { name: access_key.trim(), password: secret_key }]
      : ["/session", { access_key: access_key.trim(), secret_key: secret_key.trim() }];
    attempt("key", async () => onSession(await callApi("POST", path, body)));
  }
  if (state.busy === "return") return html`<main class="centered"><p class="empty" aria-busy="true">Signing in…</p></main>`;
  const problem = state.error && html`<p class="problem" role="alert"><${Icon} name="alert" /> <span>${state.error}</span></p>`;
  return html`
    <main class="centered">
      <form class="sign-in" onSubmit=${submit}>
        <h1><${Logo} /> Trilith</h1>
        ${ending && !state.error && html`<${SessionEndedNotice} ending=${ending} />`}
        ${state.of !== "key" && problem}
        ${issuers.map((each) => html`
          <button type="button" class="issuer" ...${busyAttributes(state.busy === each)} onClick=${() => attempt(each, () => beginSso(each))}>
            Sign in with ${each.label}
          </button>
        `)}
        ${issuers.length > 0 && html`<p class="or">or with ${byLdap ? "a password" : "an access key"}</p>`}
        <label>${byLdap ? "User name" : "Access key or user name"}
          <input name="access_key" ref=${first} required autocomplete="username" autocapitalize="off" />
        </label>
        <label>${byLdap ? "Password" : "Secret key"}
          <input name="secret_key" type="password" required autocomplete="current-password" />
        </label>
        ${state.of === "key" && problem}
        <button type="submit" class=${issuers.length ? "secondary" : ""} ...${busyAttributes(state.busy === "key")}>Sign in</button>
        ${hasLdap && html`
          <button type="reset" class="secondary" onClick=${() => { setPrefersKey(byLdap); setState({}); }}>Use ${byLdap ? "an access key" : "a name and password"}</button>
        `}
      </form>
    </main>
  `;
}
