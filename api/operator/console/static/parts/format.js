// Formats numbers, sizes and times for display.

const UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB", "PiB"];

export function formatSize(bytes) {
  if (bytes === null || bytes === undefined) return "";
  let unit = 0;
  let value = bytes;
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024;
    unit += 1;
  }
  const digits = unit && value < 100 ? 1 : 0;
  return `${value.toFixed(digits)} ${bytes === 1 ? "byte" : UNITS[unit]}`;
}

export const formatCount = (number) => number.toLocaleString("en");

export const plural = (number, one, many = `${one}s`) => `${formatCount(number)} ${number === 1 ? one : many}`;

export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Capitalizes a message from the server and ends it with a period. A leading name such as chunk-1 keeps its case.
export const toSentence = (text) => text.replace(/^[a-z](?=[a-z]*([ :,]|$))/, (first) => first.toUpperCase()) + (/[.!?]$/.test(text) ? "" : ".");

const DAY = new Intl.DateTimeFormat(undefined, { dateStyle: "medium" });
const FULL = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const TIME = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit" });

export const fullTime = (when) => FULL.format(new Date(when));

// Formats a timestamp as the time of day if it is today, and otherwise as a date.
export function shortTime(text) {
  if (!text) return "";
  const date = new Date(text);
  return date.toDateString() === new Date().toDateString() ? `Today, ${TIME.format(date)}` : DAY.format(date);
}

// Formats a timestamp relative to now, such as "3 days ago" or "in 2 hours", in the largest unit that fits.
export function relativeTime(text, now = Date.now()) {
  const seconds = (new Date(text).getTime() - now) / 1000;
  const steps = [["day", 86400], ["hour", 3600], ["minute", 60]];
  const [unit, length] = steps.find(([, each]) => Math.abs(seconds) >= each) ?? ["second", 1];
  return new Intl.RelativeTimeFormat("en", { numeric: "auto" }).format(Math.round(seconds / length), unit);
}

export function duration(seconds) {
  if (seconds < 90) return plural(Math.max(1, Math.round(seconds)), "second");
  if (seconds < 5400) return plural(Math.round(seconds / 60), "minute");
  if (seconds < 172800) return plural(Math.round(seconds / 3600), "hour");
  return plural(Math.round(seconds / 86400), "day");
}

export const milliseconds = (value) => (value >= 1000 ? `${+(value / 1000).toFixed(1)} s` : `${+value.toFixed(value < 10 ? 1 : 0)} ms`);

// Returns the last path segment of a key. A folder keeps its trailing slash.
export const baseName = (key) => key.slice(key.lastIndexOf("/", key.length - 2) + 1);
