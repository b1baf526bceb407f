// Sign-in with an access key and its secret key, by LDAP, or by an issuer (api/operator/console/issuers.py has the steps).

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { call } from "../parts/api.js";
import { useLoaded } from "../parts/fields.js";
import { Icon, Logo } from "../parts/icons.js";

const ATTEMPT = "trilith-sign-in"; // in the storage of the tab: { attempt, place }
const ISSUER = "trilith-issuer"; // in the storage of the browser: { label, sign_out_url }

// Whether an issuer has just led the browser back here.
export const isReturning = () => ["code", "error"].some((name) => new URLSearchParams(location.search).has(name));

async function begin({ issuer, label }) {
  const { url, attempt, sign_out_url } = await call("POST", "/issuers/begin", { issuer, page: location.origin + location.pathname });
  sessionStorage.setItem(ATTEMPT, JSON.stringify({ attempt, place: location.hash }));
  localStorage.setItem(ISSUER, JSON.stringify({ label, sign_out_url }));
  location.assign(url);
}

// The session. The code leaves the address and the history first.
async function finish() {
  const { code, state = "", iss, error, error_description } = Object.fromEntries(new URLSearchParams(location.search));
  const kept = JSON.parse(sessionStorage.getItem(ATTEMPT));
  sessionStorage.removeItem(ATTEMPT);
  history.replaceState(null, "", location.pathname + (kept?.place ?? ""));
  if (!kept) throw new Error("This sign-in was not begun in this tab. Try again.");
  if (error) throw new Error(`The issuer refused the sign-in: ${[error, error_description].filter(Boolean).join(": ")}`);
  return call("POST", "/issuers/finish", { attempt: kept.attempt, state, code, iss });
}

// What became of the last session.
function Ended({ ending: { byUser, byIssuer } }) {
  const { label, sign_out_url } = (byIssuer && JSON.parse(localStorage.getItem(ISSUER))) || {};
  if (!byUser) return html`<p class="soft" role="status">Your session has ended. Sign in again.</p>`;
  return html`
    <p class="soft" role="status">You are signed out.${label && ` You are still signed in at ${label}.`}
      ${sign_out_url && html` <a href=${sign_out_url}>Sign out there too</a>`}</p>
  `;
}

export function SignIn({ ending, onSession }) {
  const [state, setState] = useState(() => ({ busy: isReturning() && "return" }));
  const issuers = useLoaded(() => call("GET", "/issuers"), []).data?.issuers ?? [];
  const hasLdap = useLoaded(() => call("GET", "/ldap"), []).data?.offered;
  const [prefersKey, setPrefersKey] = useState(false);
  const byLdap = hasLdap && !prefersKey;
  const first = useRef();
  async function attempt(busy, step) {
    setState({ busy });
    try {
      await step();
      setState({});
    } catch (error) {
      setState({ error: error.message, of: busy });
    }
  }
  useEffect(() => {
    document.title = "Sign in – Trilith";
    if (state.busy) attempt("return", async () => onSession(await finish()));
    else first.current.focus();
  }, []);
  function submit(event) {
    event.preventDefault();
    const { access_key, secret_key } = Object.fromEntries(new FormData(event.target));
    const [path, body] = byLdap
      ? ["/ldap", { name: access_key.trim(), password: secret_key }]
      : ["/session", { access_key: access_key.trim(), secret_key: secret_key.trim() }];
    attempt("key", async () => onSession(await call("POST", path, body)));
  }
  if (state.busy === "return") return html`<main class="alone"><p class="empty" aria-busy="true">Signing in…</p></main>`;
  const problem = state.error && html`<p class="problem" role="alert"><${Icon} name="alert" /> <span>${state.error}</span></p>`;
  return html`
    <main class="alone">
      <form class="sign-in" onSubmit=${submit}>
        <h1><${Logo} /> Trilith</h1>
        ${ending && !state.error && html`<${Ended} ending=${ending} />`}
        ${state.of !== "key" && problem}
        ${issuers.map((each) => html`
          <button type="button" class="issuer" aria-busy=${state.busy === each ? "true" : "false"} disabled=${state.busy} onClick=${() => attempt(each, () => begin(each))}>
            Sign in with ${each.label}
          </button>
        `)}
        ${issuers.length > 0 && html`<p class="or">or with a ${byLdap ? "password" : "key"}</p>`}
        <label>${byLdap ? "User name" : "Access key or user name"}
          <input name="access_key" ref=${first} required autocomplete="username" autocapitalize="off" spellcheck="false" />
        </label>
        <label>${byLdap ? "Password" : "Secret key"}
          <input name="secret_key" type="password" required autocomplete="current-password" />
        </label>
        ${state.of === "key" && problem}
        <button type="submit" class=${issuers.length ? "secondary" : ""} aria-busy=${state.busy === "key" ? "true" : "false"} disabled=${state.busy}>Sign in</button>
        ${hasLdap && html`
          <button type="reset" class="secondary" onClick=${() => { setPrefersKey(byLdap); setState({}); }}>Use ${byLdap ? "an access key" : "a name and password"}</button>
        `}
      </form>
    </main>
  `;
}
