// Sign-in with an access key and its secret key.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { call } from "../parts/api.js";
import { Icon, Logo } from "../parts/icons.js";

export function SignIn({ onSession }) {
  const [state, setState] = useState({});
  const first = useRef();
  useEffect(() => {
    document.title = "Sign in – Trilith";
    first.current.focus();
  }, []);
  async function submit(event) {
    event.preventDefault();
    const { access_key, secret_key } = Object.fromEntries(new FormData(event.target));
    setState({ busy: true });
    try {
      onSession(await call("POST", "/session", { access_key: access_key.trim(), secret_key: secret_key.trim() }));
    } catch (error) {
      setState({ error: error.message });
    }
  }
  return html`
    <main class="alone">
      <form class="sign-in" onSubmit=${submit}>
        <h1><${Logo} /> Trilith</h1>
        <label>Access key
          <input name="access_key" ref=${first} required autocomplete="username" autocapitalize="off" spellcheck="false" />
        </label>
        <label>Secret key
          <input name="secret_key" type="password" required autocomplete="current-password" />
        </label>
        ${state.error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${state.error}</p>`}
        <button type="submit" aria-busy=${state.busy ? "true" : "false"} disabled=${state.busy}>Sign in</button>
      </form>
    </main>
  `;
}
