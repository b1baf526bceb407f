// The changes of a bucket as they happen, the newest first, and the switch of its change feed.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { Badge, Empty, Problem } from "../../parts/fields.js";
import { fullTime, size } from "../../parts/format.js";
import { failed } from "../../parts/notices.js";
import { to } from "../../parts/route.js";

const SHOWN = 200;
const RETRY_MS = 2000;
const PAUSE_MS = 200; // between requests, so that a busy bucket does not keep the page busy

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

const pause = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

// { changes, error, isLive } of the keys with a prefix, from now on. A new `round` starts again.
function useChanges(bucket, prefix, round) {
  const [state, setState] = useState({ changes: [] });
  useEffect(() => {
    const control = new AbortController();
    const { signal } = control;
    setState({ changes: [] });
    (async () => {
      for (let since; !signal.aborted;) {
        try {
          const path = bucketPath(bucket, `/changes${query({ prefix, since, wait: since ? undefined : 0 })}`);
          const page = await call("GET", path, undefined, { signal });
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
  const facts = [!change.delete_marker && size(change.size), change.user && `by ${change.user}`, fullTime(change.time)];
  return html`<li><${Badge} kind=${kind}>${label}<//><span>${change.key}</span><span class="soft">${facts.filter(Boolean).join(", ")}</span></li>`;
}

export function Changes({ route: { name: bucket, rest: prefix } }) {
  const [round, setRound] = useState(0);
  const { changes, error, isLive } = useChanges(bucket, prefix, round);
  const again = () => setRound(round + 1);
  const switchFeed = (feed) => call("PUT", bucketPath(bucket, "/feed"), { feed }).then(again, failed);
  const isOff = error?.code === "FeedOff";
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${to(["buckets"])}>Buckets</a></li>
          <li><a href=${to(["buckets", bucket, prefix])}>${bucket}${prefix && `/${prefix}`}</a></li>
          <li><a aria-current="page">Changes</a></li>
        </ol></nav>
      </header>
      <section class="card events">
        <h2>Live changes</h2>
        ${isOff && html`
          <${Empty} icon="bucket" title="The change feed of this bucket is off">
            <button onClick=${() => switchFeed(true)}>Switch it on</button>
          <//>
        `}
        ${error && !isOff && html`<${Problem} error=${error} retry=${again} />`}
        ${isLive && changes.length === 0 && html`<p class="soft">Waiting for changes.</p>`}
        <ol aria-label="Changes">${changes.map((change) => html`<${Change} key=${change.cursor} change=${change} />`)}</ol>
        ${isLive && html`<button class="secondary" onClick=${() => switchFeed(false)}>Switch the feed off, unless a target needs it</button>`}
      </section>
    </main>
  `;
}
