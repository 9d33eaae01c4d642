// The map of brokers and edges. Shape, sign and colour each show a failure, so none of them is needed alone.

import { html, svg } from "./dom.js";
import { bytesPerSecond, count } from "./format.js";
import { NAME_MAX, pictureOf } from "./picture.js";

/** @typedef {import("./picture.js").Box} Box */

const TROUBLES = [
  { kind: "lost", sign: "✕ ", words: ", cannot be reached" },
  { kind: "away", sign: "… ", words: ", is away within its grace period" },
  { kind: "critical", sign: "! ", words: ", has a critical problem" },
  { kind: "no-path", sign: "⊘ ", words: ", the tenant has no path from here" },
];

/**
 * @param {Fabric} fabric
 * @param {string} own Name of this broker.
 * @param {string} find Text of the search, whose brokers and edges stand out.
 * @param {number} width
 */
export function mapCard(fabric, own, find, width) {
  const picture = pictureOf(fabric, own, width);
  const boxes = new Map(picture.boxes.map((box) => [box.name, box]));
  const wanted = find.toLowerCase();
  const isFound = (/** @type {string[]} */ ...names) => wanted !== "" && names.some((name) => name.toLowerCase().includes(wanted));
  const reachable = new Set(fabric.brokers.filter((broker) => broker.reachable).map((broker) => broker.name));
  const away = new Set(fabric.brokers.filter((broker) => broker.is_away && !broker.is_critical).map((broker) => broker.name));
  const critical = new Set(fabric.brokers.filter((broker) => broker.is_critical).map((broker) => broker.name));
  const { highlight } = fabric;
  // Only the name of a broker has a slash, so one set can hold both kinds.
  const carriers = new Set(highlight && [...highlight.brokers, ...highlight.edges]);
  const withoutPath = new Set(highlight?.without_path);
  const emphasis = (/** @type {string} */ name) => highlight !== null && (carriers.has(name) ? "carries" : "faded");

  // Failures are drawn last, so that nothing covers them.
  const edges = fabric.edges.toSorted((one, other) => Number(one.state !== "up") - Number(other.state !== "up")).map((edge) => {
    const [one, other] = edge.ends.map((end) => boxes.get(end));
    const marks = [isFound(edge.name, ...edge.ends) && "found", emphasis(edge.name)].filter((name) => name !== false);
    return one && other ? drawEdge(edge, picture.wire(one, other), marks) : null;
  });
  const brokers = picture.boxes.map((box) => {
    const absence = away.has(box.name) ? "away" : "lost";
    const trouble = reachable.has(box.name) ? critical.has(box.name) && "critical" : absence;
    const marks = [isFound(box.name) && "found", emphasis(box.name), withoutPath.has(box.name) && "no-path"];
    const classes = ["broker", box.name === own && "own", trouble, ...marks];
    return drawBroker(box, picture.size.box, classes.filter((name) => name !== false));
  });

  const viewBox = `0 0 ${picture.width} ${picture.height}`;
  return html(
    "section",
    { class: "card" },
    html("div", { class: "heading" }, html("h2", {}, "Fabric"), legend(fabric.brokers.length - boxes.size, highlight), selector(fabric.tenants)),
    svg("svg", { id: "map", class: picture.size.name, viewBox, role: "group", "aria-label": "Map" }, ...edges, ...brokers),
  );
}

/** @param {string[]} tenants */
function selector(tenants) {
  const options = tenants.map((tenant) => html("option", { value: tenant }, tenant));
  return html("select", { id: "tenant", "aria-label": "Tenant to highlight" }, html("option", { value: "" }, "All tenants"), ...options);
}

/**
 * @param {number} hidden
 * @param {Fabric["highlight"]} highlight
 */
function legend(hidden, highlight) {
  const entry = (/** @type {string} */ kind, /** @type {string} */ text) => html("span", {}, html("i", { class: kind }), text);
  const entries = [entry("own", "this broker"), entry("up", "up"), entry("full", "full"), entry("down", "down")];
  if (highlight?.without_path.length) entries.unshift(html("span", {}, "⊘ no path from here"));
  if (highlight) entries.unshift(entry("carries", "may carry the tenant"));
  const rest = hidden > 0 && html("span", {}, `${count(hidden)} distant brokers are only in the table`);
  return html("div", { class: "map-legend quiet" }, ...entries, entry("unknown", "unknown"), rest);
}

/**
 * @param {Edge} edge
 * @param {import("./picture.js").Wire} wire
 * @param {string[]} marks Further classes.
 */
function drawEdge({ name, state, bytes_per_s }, { path, label }, marks) {
  const kind = ["up", "full", "unknown"].includes(state) ? state : "down";
  const figure = state === "up" && bytes_per_s !== null ? bytesPerSecond(bytes_per_s) : state;
  return svg(
    "g",
    { class: ["edge", kind, ...marks].join(" "), "data-edge": name },
    svg("title", {}, `${name}: ${state}`),
    svg("path", { d: path }),
    label && svg("text", { x: label.x, y: label.y - 8 }, cut(name)),
    label && svg("text", { x: label.x, y: label.y + 17, class: "figure" }, figure),
  );
}

/**
 * @param {Box} box
 * @param {number} height
 * @param {string[]} classes
 */
function drawBroker({ name, x, y, half }, height, classes) {
  const { sign, words } = TROUBLES.find(({ kind }) => classes.includes(kind)) ?? { sign: "", words: "" };
  const label = name + words;
  // The map is one stop of the Tab key. Arrow keys move within it.
  const tabindex = classes.includes("own") ? 0 : -1;
  return svg(
    "g",
    { class: classes.join(" "), role: "link", tabindex, "aria-label": label, "data-broker": name },
    svg("title", {}, label),
    svg("rect", { x: x - half, y: y - height / 2, width: 2 * half, height, rx: height / 4 }),
    svg("text", { x, y }, sign + cut(name)),
  );
}

/**
 * Shortens a name in the middle, because names of brokers differ at both ends.
 * @param {string} name
 */
const cut = (name) => (name.length > NAME_MAX ? `${name.slice(0, NAME_MAX / 2 - 1)}…${name.slice(-NAME_MAX / 2)}` : name);
