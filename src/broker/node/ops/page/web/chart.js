// Charts of the last minutes: the total as an area, and its largest parts as lines.

import { html, svg } from "./dom.js";
import { clock, duration, rate, short } from "./format.js";

const HEIGHT = 132;
const MARGIN = { left: 40, right: 6, top: 8, bottom: 20 };
const SPANS_MS = [1, 2, 4, 8, 15].map((minutes) => minutes * 60_000);
const COLOURS = 5;

/** Colour of each line by chart. A line keeps its colour while it is shown. @type {Map<string, Map<string, number>>} */
const colours = new Map();

/**
 * @typedef {object} Frame
 * @property {number} width Width of the drawing in pixels.
 * @property {number} at Time of the answer in milliseconds since 1970.
 * @property {{ title: string, x: number } | null} pointer Chart under the pointer, and the position in it.
 */

/**
 * @param {string} title
 * @param {Chart} chart
 * @param {Frame} frame
 */
export function chartCard(title, chart, { width, at, pointer }) {
  const span = SPANS_MS.find((span) => span >= (chart.ages_ms[0] ?? 0)) ?? Math.max(...SPANS_MS);
  const top = roundUp(Math.max(1, ...chart.total));
  const base = HEIGHT - MARGIN.bottom;
  const x = (/** @type {number} */ age) => width - MARGIN.right - (age / span) * (width - MARGIN.left - MARGIN.right);
  const y = (/** @type {number} */ value) => base - (value / top) * (base - MARGIN.top);
  const xs = chart.ages_ms.map(x);
  const path = (/** @type {(number | null)[]} */ values) => line(xs, values.map((value) => (value === null ? null : y(value))));

  const isPointed = pointer?.title === title && xs.length > 0;
  const index = isPointed ? nearest(xs, pointer.x) : xs.length - 1;
  const colour = assignColours(title, chart);
  const drawing = svg(
    "svg",
    { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": `${title}, last ${duration(span / 1000)}`, "data-chart": title },
    ...[0, top / 2, top].flatMap((value) => [
      svg("line", { class: "grid", x1: MARGIN.left, x2: width - MARGIN.right, y1: y(value), y2: y(value) }),
      svg("text", { x: MARGIN.left - 6, y: y(value) + 4, "text-anchor": "end" }, short(value)),
    ]),
    svg("text", { x: x(span), y: HEIGHT - 3 }, `${span / 60_000} min ago`),
    svg("text", { x: x(0), y: HEIGHT - 3, "text-anchor": "end" }, "now"),
    xs.length > 0 && svg("path", { class: "total", d: `${path(chart.total)}V${base}H${xs[0]}Z` }),
    ...chart.lines.map(({ name, values }) => svg("path", { class: `line colour-${colour.get(name)}`, d: path(values) })).reverse(),
    isPointed && svg("line", { class: "cursor", x1: xs[index], x2: xs[index], y1: MARGIN.top, y2: base }),
  );

  const entry = (/** @type {Chart["lines"][0]} */ { name, values }) => {
    const value = values[index] ?? null;
    const key = html("i", { class: `colour-${colour.get(name)}` });
    return html("li", {}, key, html("span", { title: name }, name), html("b", {}, value === null ? "–" : rate(value)));
  };
  const time = isPointed && html("span", { class: "quiet" }, clock(new Date(at - chart.ages_ms[index])));
  return html(
    "section",
    { class: "card chart" },
    html("div", { class: "heading" }, html("h2", {}, title), time, html("b", {}, rate(chart.total[index] ?? 0))),
    drawing,
    html("ul", { class: "legend" }, ...chart.lines.toSorted((one, other) => (other.values[index] ?? 0) - (one.values[index] ?? 0)).map(entry)),
  );
}

/**
 * Returns a path through the points, with a gap at each missing one.
 * @param {number[]} xs
 * @param {(number | null)[]} ys
 */
function line(xs, ys) {
  const step = (/** @type {number | null} */ y, /** @type {number} */ index) => {
    if (y === null) return "";
    const point = `${xs[index].toFixed(1)} ${y.toFixed(1)}`;
    return (ys[index - 1] ?? null) === null ? `M${point}h0` : `L${point}`;
  };
  return ys.map(step).join("");
}

/**
 * Returns a round number above the value, whose half is round, too.
 * @param {number} value
 */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/**
 * @param {number[]} xs
 * @param {number} x
 */
function nearest(xs, x) {
  const distances = xs.map((other) => Math.abs(other - x));
  return distances.indexOf(Math.min(...distances));
}

/**
 * @param {string} title
 * @param {Chart} chart
 */
function assignColours(title, chart) {
  const names = chart.lines.map((line) => line.name);
  const assigned = new Map([...(colours.get(title) ?? [])].filter(([name]) => names.includes(name)));
  const free = [...Array(COLOURS).keys()].filter((colour) => ![...assigned.values()].includes(colour));
  for (const name of names) {
    if (!assigned.has(name)) assigned.set(name, free.shift() ?? 0);
  }
  colours.set(title, assigned);
  return assigned;
}
