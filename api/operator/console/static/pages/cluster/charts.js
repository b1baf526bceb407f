// Live charts of request traffic and disk usage.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { Chart } from "../../parts/chart.js";
import { Problem } from "../../parts/fields.js";
import { formatCount, formatSize, milliseconds } from "../../parts/format.js";

const SAMPLES_MAX = 360;
const FIELDS = ["at_s", "requests", "errors", "received_bytes", "sent_bytes", "median_ms", "p99_ms", "used_bytes", "total_bytes"];

// Polls the traffic samples, and returns one array for each field. This is the only data source of the charts.
function useTraffic() {
  const [known, setKnown] = useState({ process: "", columns: Object.fromEntries(FIELDS.map((field) => [field, []])) });
  useEffect(() => {
    let timer;
    let last = { process: "", at_s: 0, columns: known.columns };
    const load = async () => {
      let wait_s = 5;
      try {
        if (!document.hidden) {
          const { process, step_s, samples } = await callApi("GET", `/operator/traffic?since=${last.at_s}`);
          const isOther = process !== last.process; // a different process responded, so the earlier samples are dropped
          const columns = Object.fromEntries(FIELDS.map((field) => {
            const before = isOther ? [] : last.columns[field];
            return [field, [...before, ...samples.map((sample) => sample[field])].slice(-SAMPLES_MAX)];
          }));
          last = { process, columns, at_s: columns.at_s.at(-1) ?? 0 };
          wait_s = step_s;
          setKnown(last);
        }
      } catch (error) {
        setKnown({ ...last, error });
      }
      timer = setTimeout(load, wait_s * 1000);
    };
    load();
    return () => clearTimeout(timer);
  }, []);
  return known;
}

const perSecond = (value) => `${value < 10 ? +value.toFixed(1) : formatCount(Math.round(value))}/s`;
const bytesPerSecond = (value) => `${formatSize(value)}/s`;
const zeroAsGap = (value) => value || null; // without requests there is no response time

export function Charts() {
  const { process, columns: series, error } = useTraffic();
  return html`
    <section>
      <h2 class="heading">Traffic</h2>
      ${error && html`<${Problem} kind="warn" text=${`The charts have stopped. ${error.message}`} />`}
      <div class="charts">
        <${Chart} title="Requests" names=${["all", "failed"]} data=${[series.at_s, series.requests, series.errors]} format=${perSecond} />
        <${Chart} title="Throughput" names=${["out", "in"]} isSize data=${[series.at_s, series.sent_bytes, series.received_bytes]} format=${bytesPerSecond} />
        <${Chart} title="Response time" names=${["median", "slowest 1 %"]} data=${[series.at_s, series.median_ms.map(zeroAsGap), series.p99_ms.map(zeroAsGap)]} format=${milliseconds} />
        <${Chart} title="Disk space" names=${["used", "total"]} isSize data=${[series.at_s, series.used_bytes, series.total_bytes]} format=${formatSize} />
      </div>
      ${process && html`<p class="muted">The charts show the last 30 minutes, for the API process that serves this page.</p>`}
    </section>
  `;
}
