// How far the steward is in storing a bucket's existing objects anew, and what stops it.

import { html } from "../../vendor/preact.js";
import { count, plural, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

export function Rewriting({ progress }) {
  const { left, left_bytes: leftBytes, done, done_bytes: doneBytes, failed, failure, obstacle } = progress;
  const text = `${plural(left, "version")} with ${size(leftBytes)} left, ${count(done)} done`;
  return html`
    <section class="card">
      <h2>Existing objects are being rewritten</h2>
      <p>${text} <progress aria-label=${text} value=${doneBytes} max=${doneBytes + leftBytes || 1} /></p>
      <p class="soft">They get the bucket's encryption, compression and scheme in the background, and stay readable meanwhile.</p>
      ${obstacle && html`<p class="problem"><${Icon} name="alert" /> It waits: ${obstacle}</p>`}
      ${failed > 0 && html`<p class="problem"><${Icon} name="alert" /> ${count(failed)} failed, such as ${failure}</p>`}
    </section>
  `;
}
