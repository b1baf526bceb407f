// The parts that all pages about snapshots and the history use. A point is a snapshot's label, or a time in ISO 8601.

import { html } from "../../vendor/preact.js";
import { fullTime } from "../../parts/format.js";
import { to } from "../../parts/route.js";

// A time has a colon, and a label cannot have one.
export const isTime = (point) => point.includes(":");

export const pointName = (point) => (isTime(point) && Date.parse(point) ? fullTime(point) : point);

// The path at the top of a page. `below` has a pair of a name and an address for each step after the timeline.
export function PastPath({ bucket, below = [] }) {
  const steps = [["Buckets", to(["buckets"])], [bucket, to(["buckets", bucket, ""])], ["Timeline", to(["timeline", bucket])], ...below];
  return html`
    <nav class="path" aria-label="Path"><ol>
      ${steps.map(([name, address], index) => html`<li><a href=${address} aria-current=${index === steps.length - 1 ? "page" : undefined}>${name || "(no name)"}</a></li>`)}
    </ol></nav>
  `;
}
