// Live charts of requests and of space.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { Chart } from "../../parts/chart.js";
import { count, milliseconds, size } from "../../parts/format.js";
import { failed } from "../../parts/notices.js";

const SAMPLES_MAX = 360;
const FIELDS = ["at_s", "requests", "errors", "received_bytes", "sent_bytes", "median_ms", "p99_ms", "used_bytes", "total_bytes"];

// The samples as one array for each field. This is the only place that knows where the charts get their numbers from.
function useTraffic() {
  const [known, setKnown] = useState({ process: "", columns: Object.fromEntries(FIELDS.map((field) => [field, []])) });
  useEffect(() => {
    let timer;
    let last = { process: "", at_s: 0, columns: known.columns };
    const load = async () => {
      let wait_s = 5;
      try {
        if (!document.hidden) {
          const { process, step_s, samples } = await call("GET", `/operator/traffic?since=${last.at_s}`);
          const isOther = process !== last.process; // another process answers, which has samples of its own
          const columns = Object.fromEntries(FIELDS.map((field) => {
            const before = isOther ? [] : last.columns[field];
            return [field, [...before, ...samples.map((sample) => sample[field])].slice(-SAMPLES_MAX)];
          }));
          last = { process, columns, at_s: columns.at_s.at(-1) ?? 0 };
          wait_s = step_s;
          setKnown(last);
        }
      } catch (error) {
        if (error.status !== 0 && error.status !== 503) failed(error);
      }
      timer = setTimeout(load, wait_s * 1000);
    };
    load();
    return () => clearTimeout(timer);
  }, []);
  return known;
}

const perSecond = (value) => `${value < 10 ? +value.toFixed(1) : count(Math.round(value))}/s`;
const bytesPerSecond = (value) => `${size(value)}/s`;
const orNone = (value) => value || null; // without requests there is no response time

export function Charts() {
  const { process, columns: each } = useTraffic();
  return html`
    <section>
      <h2 class="heading">Traffic</h2>
      <div class="charts">
        <${Chart} title="Requests" names=${["all", "failed"]} data=${[each.at_s, each.requests, each.errors]} format=${perSecond} />
        <${Chart} title="Throughput" names=${["out", "in"]} isSize data=${[each.at_s, each.sent_bytes, each.received_bytes]} format=${bytesPerSecond} />
        <${Chart} title="Response time" names=${["median", "slowest 1 %"]} data=${[each.at_s, each.median_ms.map(orNone), each.p99_ms.map(orNone)]} format=${milliseconds} />
        <${Chart} title="Space on disks" names=${["used", "all"]} isSize data=${[each.at_s, each.used_bytes, each.total_bytes]} format=${size} />
      </div>
      ${process && html`<p class="soft">The last half hour, at the process that serves this page.</p>`}
    </section>
  `;
}
