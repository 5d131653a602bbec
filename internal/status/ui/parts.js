// Formats and small components. Text from the API is only ever rendered as text.
import { html, useState } from "./vendor/htm-preact-3.1.1.js";

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 2 });
export const number = (n) => (n > 0 && n < 0.1 ? "<0.1" : compact.format(n));
export const count = (n, what) => `${n.toLocaleString("en")} ${what}${n === 1 ? "" : "s"}`;
export const milliseconds = (seconds) => `${Number((seconds * 1000).toPrecision(2))}\u00a0ms`;
export const percent = (share) => (share > 0 && share < 0.005 ? "<1 %" : `${Math.round(share * 100)} %`);
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

export function throughput(bytes) {
  const unit = Math.min(Math.max(Math.floor(Math.log10(bytes) / 3), 0), 3);
  return `${Number((bytes / 1000 ** unit).toPrecision(2))} ${["B", "kB", "MB", "GB"][unit]}/s`;
}

export function duration(seconds) {
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([size]) => seconds >= size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

export function ago(time) {
  const seconds = (Date.now() - new Date(time)) / 1000;
  return seconds < 5 ? "just now" : `${duration(seconds)} ago`;
}

export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

// Red is reserved for failures.
const palette = ["#e052b4", "#0ab0dd", "#14a394", "#6366f1", "#3b82f6", "#65a30d", "#e08a00", "#a1703c", "#a855f7", "#c2ad00"];
let colours = new Map();

// assignColours gives each cluster the colour of its name's hash, or the next free one. So colours differ while there are enough,
// are the same on every watcher's page, and rarely change when a cluster joins.
export function assignColours(names) {
  const free = new Set(palette.keys());
  colours = new Map(names.map((name) => {
    let i = [...name].reduce((hash, c) => Math.imul(hash ^ c.charCodeAt(0), 16777619) >>> 0, 2166136261) % palette.length; // FNV-1a
    while (names.length <= palette.length && !free.delete(i)) i = (i + 1) % palette.length;
    return [name, palette[i]];
  }));
}

export const colourOf = (name) => `--cluster: ${colours.get(name) ?? "gray"}`;

export const Dot = ({ name }) => html`<span class="dot" style=${colourOf(name)}></span>`;

const icons = {
  encrypted: "M4.5 7V5a3.5 3.5 0 0 1 7 0v2M3 7h10v7H3z",
  plaintext: "M4.5 7V4.5a3.5 3.5 0 0 1 6.8-1M3 7h10v7H3z",
  relayed: "M1 12l7-7 7 7M8 5a1.5 1.5 0 1 0 0-3 1.5 1.5 0 0 0 0 3",
  unknown: "M5.5 5.5a2.5 2.5 0 1 1 2.5 2.5v2M8 13v.01",
  good: "M2.5 8.5l3.5 3.5 7.5-8",
  warn: "M8 2l6.5 12h-13zM8 6.5v3.5M8 12v.01",
  bad: "M3.5 3.5l9 9M12.5 3.5l-9 9",
  off: "M5.5 3v10M10.5 3v10",
  theme: "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 2v12M10 3v10M12 4.5v7",
  expand: "M6 3l5 5-5 5",
};

export const Icon = ({ name }) => html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${icons[name]} /></svg>`;

// Badge shows a state by its text, icon and colour. The tone is good, warn, bad or off.
export const Badge = ({ tone, children }) => html`<span class="badge ${tone}"><${Icon} name=${tone} />${children}</span>`;

// Message renders the backticks of the watcher's messages as code.
export const Message = ({ text }) => text.split("`").map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

// Chart draws a series from zero, with the latest value at the right. It spans at least a minute.
export function Chart({ values, label }) {
  const top = Math.max(...values, Number.MIN_VALUE), steps = Math.max(values.length - 1, 12);
  const points = values.map((v, i) => `${100 - (100 * (values.length - 1 - i)) / steps},${29 - (26 * v) / top}`);
  const left = 100 - (100 * (values.length - 1)) / steps;
  return html`<svg class="chart" viewBox="0 0 100 30" preserveAspectRatio="none" role="img" aria-label=${label}>
    <path class="axis" d="M0 29H100" />
    ${values.length > 1 && html`<path class="area" d="M${left},29L${points.join("L")}V29z" /><path d="M${points.join("L")}" />`}
  </svg>`;
}

// Command shows a shell command with a button that copies it.
export function Command({ text, name }) {
  const [note, setNote] = useState("");
  const copy = async ({ currentTarget }) => {
    const code = currentTarget.previousElementSibling;
    try {
      await navigator.clipboard.writeText(text);
      setNote("Copied");
    } catch { // browsers have no clipboard on plain HTTP, except on localhost
      getSelection().selectAllChildren(code);
      setNote("Selected");
    }
    setTimeout(() => setNote(""), 1500);
  };
  return html`<div class="command"><code>${text}</code><button onClick=${copy} aria-label="${note || "Copy"} the ${name} command" aria-live="polite">${note || "Copy"}</button></div>`;
}

// More is the button that extends a list.
export const More = ({ left, what, onClick }) => left > 0 && html`<button class="more" onClick=${onClick}>Show more: ${count(left, what)} left</button>`;
