// The parts that all pages about snapshots and the history use. A point is a snapshot's label, or a time in ISO 8601.

import { html } from "../../vendor/preact.js";
import { fullTime } from "../../parts/format.js";
import { routeUrl } from "../../parts/route.js";

// A time has a colon, and a label cannot have one.
export const isTime = (point) => point.includes(":");

export const pointName = (point) => (isTime(point) && Date.parse(point) ? fullTime(point) : point);

// The breadcrumbs at the top of a page. `below` has a [name, address] pair for each step after the timeline.
export function TimelineBreadcrumbs({ bucket, below = [] }) {
  const steps = [["Buckets", routeUrl(["buckets"])], [bucket, routeUrl(["buckets", bucket, ""])], ["Timeline", routeUrl(["timeline", bucket])], ...below];
  return html`
    <nav class="path" aria-label="Path"><ol>
      ${steps.map(([name, address], index) => html`<li><a href=${address} aria-current=${index === steps.length - 1 ? "page" : undefined}>${name || "(no name)"}</a></li>`)}
    </ol></nav>
  `;
}
