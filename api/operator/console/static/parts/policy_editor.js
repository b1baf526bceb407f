// A policy editor. While the user types, the server validates the policy with the same code that authorizes requests.
// The editor also summarizes each statement in plain English.

import { html, useEffect, useId, useState } from "../vendor/preact.js";
import { callApi, queryString } from "./api.js";
import { capitalize } from "./format.js";
import { FieldError, FieldProblem } from "./form.js";
import { Icon } from "./icons.js";
import { summarizePolicy } from "./policy_summary.js";

const DEBOUNCE_MS = 400;

export const formatPolicy = (policy) => JSON.stringify(policy, null, 2);

// Returns the text of a policy that IAM has sent, which is URL-encoded.
export const formatIamPolicy = (document) => formatPolicy(JSON.parse(decodeURIComponent(document)));

// Returns the policy in the text of a `PolicyEditor`, or null if the text is empty.
export function parsePolicy(text) {
  try {
    return text.trim() ? JSON.parse(text) : null;
  } catch (error) {
    throw new FieldError("policy", `The policy is not valid JSON: ${error.message}`);
  }
}

export const Statements = ({ summaries }) => summaries.length > 0 && html`
  <ol class="statements">${summaries.map(({ text, denies }) => html`<li class=${denies ? "denies" : ""}>${text}</li>`)}</ol>
`;

// The form field `policy`, with the initial text `initial`. `bucket` is set for a bucket policy, and `kind` is "trust" for
// the trust policy of a role. `mayCheck` means that the session may call the validation route; other users see errors only
// when they save. Warnings point out the parts of the policy that have no effect.
export function PolicyEditor({ initial, bucket, kind, mayCheck }) {
  const [value, setValue] = useState(initial);
  const [error, setError] = useState("");
  const summaryId = useId();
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
        const checked = await callApi("POST", `/operator/access/check${queryString({ bucket, kind })}`, parsePolicy(value), { signal: aborter.signal });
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

  const summaries = kind ? [] : summarizePolicy(value);
  return html`
    <div class="policy">
      <textarea name="policy" class="code" rows="14" aria-label="Policy in JSON" aria-describedby=${summaryId} value=${value} onInput=${(event) => setValue(event.target.value)} />
      <div id=${summaryId} aria-live="polite">
        <${FieldProblem} name="policy" otherwise=${error} />
        ${warnings.map((text) => html`<p class="problem warn"><${Icon} name="alert" /> <span>${text}</span></p>`)}
        <${Statements} summaries=${summaries} />
      </div>
    </div>
  `;
}

const ACTIONS = ["GetObject", "PutObject", "DeleteObject", "ListBucket", "DeleteObjectVersion", "PutBucketPolicy", "DeleteBucket"];

// A form that simulates a request and shows whether it would be allowed. With `bucket`, the simulation uses the text that
// `getDocument` returns as the bucket's policy.
export function PolicySimulator({ users, bucket, getDocument }) {
  const [result, setResult] = useState(null);
  async function simulate(event) {
    event.preventDefault();
    const { user, action, resource } = Object.fromEntries(new FormData(event.target));
    const full = bucket ? [bucket, resource].filter(Boolean).join("/") : resource;
    const path = `/operator/access/explain${queryString({ user, action, resource: full })}`;
    try {
      setResult(await callApi("POST", path, parsePolicy(getDocument?.() ?? "") ?? undefined));
    } catch (error) {
      setResult({ error: error.message });
    }
  }
  return html`
    <form class="simulator" autocapitalize="off" onSubmit=${simulate} onInput=${() => setResult(null)}>
      <label>User
        <select name="user">
          <option value="">Anonymous</option>
          ${users.map((name) => html`<option value=${name}>${name}</option>`)}
        </select>
      </label>
      <label>Action<select name="action">${ACTIONS.map((name) => html`<option value=${name}>${name}</option>`)}</select></label>
      <label>${bucket ? "Object key" : "Resource"}
        <input name="resource" placeholder=${bucket ? "2026/cat.jpg" : "photos/2026/cat.jpg"} />
      </label>
      <button type="submit" class="secondary">Simulate</button>
      ${result && html`
        <p class="verdict ${result.allowed ? "good" : "bad"}" role="status">
          <${Icon} name=${result.allowed ? "check" : "close"} /> ${result.error ?? [result.reason, result.note].filter(Boolean).map(capitalize).join(". ")}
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
