// A policy editor. While the user types, the server validates the policy with the same code that authorizes requests.
// The editor also summarizes each statement in plain English.

import { html, useEffect, useState } from "../vendor/preact.js";
import { callApi, queryString } from "./api.js";
import { Icon } from "./icons.js";
import { summarizePolicy } from "./policy_summary.js";

const DEBOUNCE_MS = 400;

const checkUrl = (bucket) => `/operator/access/check${queryString({ bucket })}`;

// Edits a policy document in the form field `name`. `bucket` is set for a bucket policy, and omitted for a user policy.
// `mayCheck` means that the session may call the validation route; other users see errors only when they save. Warnings
// point out the parts of the policy that have no effect.
export function PolicyEditor({ name, bucket, value, onInput, mayCheck }) {
  const [error, setError] = useState("");
  const [warnings, setWarnings] = useState([]);
  useEffect(() => {
    if (!mayCheck || !value.trim()) {
      setError("");
      setWarnings([]);
      return undefined;
    }
    const aborter = new AbortController();
    const timer = setTimeout(async () => {
      try {
        JSON.parse(value);
        const checked = await callApi("POST", checkUrl(bucket), JSON.parse(value), { signal: aborter.signal });
        setError("");
        setWarnings(checked.warnings ?? []);
      } catch (reason) {
        if (aborter.signal.aborted) return;
        setError(reason.message);
        setWarnings([]);
      }
    }, DEBOUNCE_MS);
    return () => {
      clearTimeout(timer);
      aborter.abort();
    };
  }, [value, bucket]);

  const summaries = summarizePolicy(value);
  return html`
    <div class="policy">
      <textarea name=${name} class="code" rows="14" spellcheck="false" autocapitalize="off" aria-label="Policy in JSON" aria-invalid=${error ? "true" : undefined}
        aria-describedby="policy-summary" value=${value} onInput=${(event) => onInput(event.target.value)} />
      <div id="policy-summary" aria-live="polite">
        ${error && html`<p class="problem"><${Icon} name="alert" /> <span>${error}</span></p>`}
        ${warnings.map((text) => html`<p class="problem warn"><${Icon} name="alert" /> <span>${text}</span></p>`)}
        ${summaries.length > 0 && html`
          <ol class="statements">${summaries.map(({ text, denies }) => html`<li class=${denies ? "denies" : ""}>${text}</li>`)}</ol>
        `}
      </div>
    </div>
  `;
}

const ACTIONS = ["GetObject", "PutObject", "DeleteObject", "ListBucket", "DeleteObjectVersion", "PutBucketPolicy", "DeleteBucket"];

const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// A form that simulates a request and shows whether it would be allowed. With `bucket` and `document`, the simulation
// uses `document` as the bucket's policy.
export function PolicySimulator({ users, bucket, document }) {
  const [result, setResult] = useState(null);
  async function simulate(event) {
    event.preventDefault();
    const { user, action, resource } = Object.fromEntries(new FormData(event.target));
    const full = bucket ? [bucket, resource].filter(Boolean).join("/") : resource;
    const path = `/operator/access/explain${queryString({ user, action, resource: full })}`;
    let policy;
    try {
      policy = document?.trim() ? JSON.parse(document) : undefined;
      setResult(await callApi("POST", path, policy));
    } catch (error) {
      setResult({ error: error.message });
    }
  }
  return html`
    <form class="simulator" onSubmit=${simulate}>
      <label>User
        <select name="user">
          <option value="">Anonymous</option>
          ${users.map((name) => html`<option value=${name}>${name}</option>`)}
        </select>
      </label>
      <label>Action<select name="action">${ACTIONS.map((name) => html`<option value=${name}>${name}</option>`)}</select></label>
      <label>${bucket ? "Object key" : "Resource"}
        <input name="resource" placeholder=${bucket ? "2026/cat.jpg" : "photos/2026/cat.jpg"} spellcheck="false" autocapitalize="off" />
      </label>
      <button type="submit" class="secondary">Simulate</button>
      ${result && html`
        <p class="verdict ${result.allowed ? "good" : "bad"}" role="status">
          <${Icon} name=${result.allowed ? "check" : "close"} /> ${result.error ?? [result.reason, result.note].filter(Boolean).map(capitalized).join(". ")}
        </p>
      `}
    </form>
  `;
}

export async function loadUserNames(signal) {
  const names = [];
  let after;
  do {
    const page = await callApi("GET", `/operator/users${queryString({ limit: 1000, after })}`, undefined, { signal });
    names.push(...page.users.map(({ name }) => name));
    after = page.next;
  } while (after);
  return names;
}
