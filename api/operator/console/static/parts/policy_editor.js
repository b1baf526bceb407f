// An editor for policies. The server checks the text while it is written, by the code that decides about requests, and
// each statement is there in plain words too.

import { html, useEffect, useState } from "../vendor/preact.js";
import { call, query } from "./api.js";
import { Icon } from "./icons.js";
import { sentences } from "./policy_words.js";

const PAUSE_MS = 400;

const checkUrl = (bucket) => `/operator/access/check${query({ bucket })}`;

// The value of the field `name` is the document. `bucket`: whose policy it is, none for that of users. `mayCheck`: the
// check needs the root key; others see the errors when they save. Warnings name the parts that have no effect.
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
        const checked = await call("POST", checkUrl(bucket), JSON.parse(value), { signal: aborter.signal });
        setError("");
        setWarnings(checked.warnings ?? []);
      } catch (reason) {
        if (aborter.signal.aborted) return;
        setError(reason.message);
        setWarnings([]);
      }
    }, PAUSE_MS);
    return () => {
      clearTimeout(timer);
      aborter.abort();
    };
  }, [value, bucket]);

  const words = sentences(value);
  return html`
    <div class="policy">
      <textarea name=${name} class="code" rows="14" spellcheck="false" autocapitalize="off" aria-label="Policy in JSON" aria-invalid=${error ? "true" : undefined}
        aria-describedby="policy-words" value=${value} onInput=${(event) => onInput(event.target.value)} />
      <div id="policy-words" aria-live="polite">
        ${error && html`<p class="problem"><${Icon} name="alert" /> <span>${error}</span></p>`}
        ${warnings.map((text) => html`<p class="problem warn"><${Icon} name="alert" /> <span>${text}</span></p>`)}
        ${words.length > 0 && html`
          <ol class="words">${words.map(({ text, denies }) => html`<li class=${denies ? "denies" : ""}>${text}</li>`)}</ol>
        `}
      </div>
    </div>
  `;
}

const ACTIONS = ["GetObject", "PutObject", "DeleteObject", "ListBucket", "DeleteObjectVersion", "PutBucketPolicy", "DeleteBucket"];

const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Ask what would decide about a request. With `bucket` and `document`, as if that was the bucket's policy.
export function Trial({ users, bucket, document }) {
  const [result, setResult] = useState(null);
  async function ask(event) {
    event.preventDefault();
    const { user, action, resource } = Object.fromEntries(new FormData(event.target));
    const full = bucket ? [bucket, resource].filter(Boolean).join("/") : resource;
    const path = `/operator/access/explain${query({ user, action, resource: full })}`;
    let policy;
    try {
      policy = document?.trim() ? JSON.parse(document) : undefined;
      setResult(await call("POST", path, policy));
    } catch (error) {
      setResult({ error: error.message });
    }
  }
  return html`
    <form class="trial" onSubmit=${ask}>
      <label>Who
        <select name="user">
          <option value="">Somebody without a key</option>
          ${users.map((name) => html`<option value=${name}>${name}</option>`)}
        </select>
      </label>
      <label>Does<select name="action">${ACTIONS.map((name) => html`<option value=${name}>${name}</option>`)}</select></label>
      <label>${bucket ? "With the object" : "With"}
        <input name="resource" placeholder=${bucket ? "2026/cat.jpg" : "photos/2026/cat.jpg"} spellcheck="false" autocapitalize="off" />
      </label>
      <button type="submit" class="secondary">Ask</button>
      ${result && html`
        <p class="verdict ${result.allowed ? "good" : "bad"}" role="status">
          <${Icon} name=${result.allowed ? "check" : "close"} /> ${result.error ?? [result.reason, result.note].filter(Boolean).map(capitalized).join(". ")}
        </p>
      `}
    </form>
  `;
}

export async function userNames(signal) {
  const names = [];
  let after;
  do {
    const page = await call("GET", `/operator/users${query({ limit: 1000, after })}`, undefined, { signal });
    names.push(...page.users.map(({ name }) => name));
    after = page.next;
  } while (after);
  return names;
}
