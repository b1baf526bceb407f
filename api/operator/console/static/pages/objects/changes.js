// A live view of a bucket's changes, newest first, with buttons that turn the change feed on and off.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { bucketPath, callApi, pause, queryString } from "../../parts/api.js";
import { Badge, Empty, LoadError } from "../../parts/fields.js";
import { formatSize, fullTime } from "../../parts/format.js";
import { routeUrl } from "../../parts/route.js";

const SHOWN = 200;
const RETRY_MS = 2000;
const PAUSE_MS = 200; // pause between polls, so that a busy bucket does not overload the page

const KINDS = {
  put: ["good", "stored"],
  post: ["good", "stored"],
  copy: ["good", "copied"],
  complete: ["good", "stored"],
  delete: ["bad", "deleted"],
  marker: ["warn", "marked deleted"],
  expire: ["bad", "expired"],
  expire_marker: ["warn", "expired"],
  transition: ["good", "moved"],
  restore: ["good", "restore requested"],
  restored: ["good", "restored"],
};

// Follows new changes to the keys with `prefix`, and returns { changes, error, isLive }. A change of `round` restarts
// it.
function useChanges(bucket, prefix, round) {
  const [state, setState] = useState({ changes: [] });
  useEffect(() => {
    const control = new AbortController();
    const { signal } = control;
    setState({ changes: [] });
    (async () => {
      for (let since; !signal.aborted;) {
        try {
          const path = bucketPath(bucket, `/changes${queryString({ prefix, since, wait: since ? undefined : 0 })}`);
          const page = await callApi("GET", path, undefined, { signal });
          since = page.cursor;
          setState(({ changes }) => ({ isLive: true, changes: [...page.changes.toReversed(), ...changes].slice(0, SHOWN) }));
          await pause(page.more ? 0 : PAUSE_MS);
        } catch (error) {
          if (signal.aborted) return;
          setState(({ changes }) => ({ changes, error }));
          if (error.status >= 400 && error.status < 500) return;
          await pause(RETRY_MS);
        }
      }
    })();
    return () => control.abort();
  }, [bucket, prefix, round]);
  return state;
}

function Change({ change }) {
  const [kind, label] = KINDS[change.kind] ?? ["", change.kind.replace("_", " ")];
  const facts = [!change.delete_marker && formatSize(change.size), change.user && `by ${change.user}`, fullTime(change.time)];
  return html`<li><${Badge} kind=${kind}>${label}<//><span>${change.key}</span><span class="muted">${facts.filter(Boolean).join(", ")}</span></li>`;
}

export function Changes({ route: { name: bucket, rest: prefix } }) {
  const [round, setRound] = useState(0);
  const { changes, error, isLive } = useChanges(bucket, prefix, round);
  const restart = () => setRound(round + 1);
  const switchFeed = (feed) => callApi("PUT", bucketPath(bucket, "/feed"), { feed }).then(restart);
  const isOff = error?.code === "FeedOff";
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${routeUrl(["buckets"])}>Buckets</a></li>
          <li><a href=${routeUrl(["buckets", bucket, prefix])}>${bucket}${prefix && `/${prefix}`}</a></li>
          <li><a aria-current="page">Changes</a></li>
        </ol></nav>
      </header>
      <section class="card events">
        <h2>Live changes</h2>
        ${isOff && html`
          <${Empty} icon="bucket" title="The change feed of this bucket is off">
            <${ActionButton} onRun=${() => switchFeed(true)}>Turn on the feed<//>
          <//>
        `}
        ${error && !isOff && html`<${LoadError} error=${error} retry=${restart} />`}
        ${isLive && changes.length === 0 && html`<p class="muted">Waiting for changes.</p>`}
        <ol aria-label="Changes">${changes.map((change) => html`<${Change} key=${change.cursor} change=${change} />`)}</ol>
        ${isLive && html`<${ActionButton} class="secondary" onRun=${() => switchFeed(false)}>Turn off the feed, unless a target needs it<//>`}
      </section>
    </main>
  `;
}
