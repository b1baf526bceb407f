// How far the steward is in storing a bucket's existing objects anew, and what stops it.

import { html } from "../vendor/preact.js";
import { bucketPath, call } from "../parts/api.js";
import { useLoaded } from "../parts/fields.js";
import { count, plural, size } from "../parts/format.js";
import { Icon } from "../parts/icons.js";

const EVERY_MS = 3000;

// Shows nothing while no version of the bucket waits.
export function Rewriting({ bucket }) {
  const path = bucketPath(bucket, "/copies");
  const progress = useLoaded((signal) => call("GET", path, undefined, { signal }), [path], EVERY_MS).data?.rewriting;
  if (!progress) return null;
  const { left, left_bytes: leftBytes, done, done_bytes: doneBytes, failed, failure, obstacle } = progress;
  const text = `${plural(left, "version")} with ${size(leftBytes)} left, ${count(done)} done`;
  return html`
    <section class="card">
      <h2>Existing objects are being rewritten</h2>
      <p>${text} <progress aria-label=${text} value=${doneBytes} max=${doneBytes + leftBytes || 1} /></p>
      <p class="soft">They get the bucket's encryption and scheme in the background, and stay readable meanwhile.</p>
      ${obstacle && html`<p class="problem"><${Icon} name="alert" /> It waits: ${obstacle}</p>`}
      ${failed > 0 && html`<p class="problem"><${Icon} name="alert" /> ${count(failed)} failed, such as ${failure}</p>`}
    </section>
  `;
}
