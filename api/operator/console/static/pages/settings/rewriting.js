// The steward's progress in rewriting a bucket's existing objects, and anything that blocks the rewrite.

import { html } from "../../vendor/preact.js";
import { formatCount, formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

export function Rewriting({ progress }) {
  const { left, left_bytes: leftBytes, done, done_bytes: doneBytes, failed, failure, obstacle } = progress;
  const text = `${plural(left, "version")} with ${formatSize(leftBytes)} left, ${formatCount(done)} done`;
  return html`
    <section>
      <h3>Existing objects are being rewritten</h3>
      <p>${text} <progress aria-label=${text} value=${doneBytes} max=${doneBytes + leftBytes || 1} /></p>
      <p class="muted">The bucket's encryption, compression and redundancy settings are being applied in the background. The objects stay readable meanwhile.</p>
      ${obstacle && html`<p class="problem"><${Icon} name="alert" /> The rewrite is blocked: ${obstacle}</p>`}
      ${failed > 0 && html`<p class="problem"><${Icon} name="alert" /> ${formatCount(failed)} failed, such as ${failure}</p>`}
    </section>
  `;
}
