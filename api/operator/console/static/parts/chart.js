// A time-series line chart that uses the colours of the page's theme.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";

const HEIGHT = 150;
const POWERS_OF_TWO = Array.from({ length: 60 }, (_, power) => 2 ** power); // grid intervals for an axis of byte sizes
const STEPS_S = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200]; // tick intervals for the time axis

const dark = matchMedia("(prefers-color-scheme: dark)");

function useTheme() {
  const [theme, setTheme] = useState(dark.matches);
  useEffect(() => {
    const changed = () => setTheme(dark.matches);
    dark.addEventListener("change", changed);
    return () => dark.removeEventListener("change", changed);
  }, []);
  return theme;
}

// Returns the theme's current colours as RGB values, because a canvas cannot use CSS variables.
function themeColours(element) {
  const probe = document.createElement("i");
  element.append(probe);
  const found = Object.fromEntries(["accent", "second", "muted", "line"].map((name) => {
    probe.style.color = `var(--${name})`;
    return [name, getComputedStyle(probe).color];
  }));
  probe.remove();
  return found;
}

// Returns the labels of the time axis. They include seconds unless all ticks fall on whole minutes.
function timeLabels(times) {
  const parts = { hour: "2-digit", minute: "2-digit", ...(times.some((time) => time % 60) && { second: "2-digit" }) };
  return times.map((time) => new Date(time * 1000).toLocaleTimeString([], parts));
}

const fillColour = (colour) => colour.replace(/^rgb\((.*)\)$/, "rgba($1, 0.12)");

// `data` holds an array of times in Unix seconds, then an array of values for each of `names` (null for a gap).
// `format` turns a value into text. `isSize` means that the values are bytes.
export function Chart({ title, names, data, format, isSize }) {
  const box = useRef();
  const plot = useRef();
  const latest = useRef(data);
  latest.current = data;
  const theme = useTheme();

  useEffect(() => {
    const colour = themeColours(box.current);
    const strokes = [colour.accent, colour.second];
    const axis = { stroke: colour.muted, grid: { stroke: colour.line, width: 1 }, ticks: { show: false }, font: "12px system-ui" };
    const options = {
      width: box.current.clientWidth,
      height: HEIGHT,
      padding: [8, 28, 0, 0],
      legend: { show: false },
      cursor: { points: { size: 6 }, drag: { x: false, y: false } },
      scales: { y: { range: (_, low, high) => [0, Math.max(high * 1.15, 0.001)] } },
      axes: [
        { ...axis, grid: { show: false }, size: 24, space: 90, incrs: STEPS_S, values: (_, times) => timeLabels(times) },
        { ...axis, size: 74, space: 40, ...(isSize && { incrs: POWERS_OF_TWO }), values: (_, values) => values.map(format) },
      ],
      series: [{}, ...names.map((label, index) => ({ label, stroke: strokes[index], width: 2, spanGaps: true, points: { show: false }, fill: index ? undefined : fillColour(strokes[0]) }))],
    };
    plot.current = new window.uPlot(options, latest.current, box.current);
    const watcher = new ResizeObserver(() => plot.current.setSize({ width: box.current.clientWidth, height: HEIGHT }));
    watcher.observe(box.current);
    return () => {
      watcher.disconnect();
      plot.current.destroy();
    };
  }, [theme]);
  useEffect(() => { plot.current.setData(data); }, [data]);

  const now = names.map((name, index) => [name, data[index + 1].at(-1)]);
  return html`
    <figure class="card chart">
      <figcaption>
        <h2>${title}</h2>
        <dl>${now.map(([name, value], index) => html`<div><dt class="series-${index}">${name}</dt><dd>${value === undefined || value === null ? "–" : format(value)}</dd></div>`)}</dl>
      </figcaption>
      <div ref=${box} aria-hidden="true" />
    </figure>
  `;
}
