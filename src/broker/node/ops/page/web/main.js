// Asks the broker at its pace, shows the view that the address names, and handles keys and clicks.

import { figures, problemList } from "./attention.js";
import { askState, askTrace, Refusal, useKey } from "./broker.js";
import { chartCard } from "./chart.js";
import { byId, html, show } from "./dom.js";
import { clock, duration } from "./format.js";
import { mapCard } from "./map.js";
import { linesCard, sharesCard } from "./shares.js";
import { LENGTHS, tableCard, tableOf } from "./table.js";
import { way } from "./trace.js";
import { CHART_TITLES, HOLDER_COLUMNS, VIEWS } from "./views.js";

const RETRY_MS = 2000;
/** Pause in typing after which the broker searches. */
const TYPING_MS = 200;
/** Sizes from style.css, in pixels. */
const CARD_FRAME = 34;
const CARD_GAP = 14;
const CHART_WIDTH_MIN = 300;
/** Least width for which charts and the map are drawn. A window that is hidden or being resized can have none. */
const VIEW_WIDTH_MIN = 200;

const search = /** @type {HTMLInputElement} */ (byId("find"));
const probe = /** @type {HTMLFormElement} */ (byId("probe"));

/** The key of each view, in the order of the tabs. The footer lists these keys. */
const VIEW_KEYS = [..."1234567890b"];

let view = VIEWS[0];
/** @type {Choice} */
let choice = { find: "", sort: "", reverse: false, rows: LENGTHS[0] };
/** Tenant that is selected on the map, or an empty string. */
let tenant = "";
/** The last answer, with its time and the view that asked. @type {{ state: State, at: number, view: typeof view } | null} */
let shown = null;
/** @type {import("./chart.js").Frame["pointer"]} */
let pointer = null;
let isPaused = false;
let timer = 0;
/** Number of the latest request. Answers to earlier ones are ignored. */
let asked = 0;

async function refresh() {
  clearTimeout(timer);
  const request = ++asked;
  let pause = RETRY_MS;
  try {
    const state = await askState({ ...choice, tenant, table: view.table?.name ?? "", map: view.hasMap ?? false });
    if (request !== asked) return;
    shown = { state, at: Date.now(), view };
    pause = state.refresh_ms;
    notify(state.broker.is_leaving ? "This broker is shutting down." : "");
  } catch (error) {
    if (request !== asked) return;
    if (!report(error)) return;
  }
  render();
  // A tab in the background costs the broker nothing.
  if (!isPaused && !document.hidden) timer = window.setTimeout(refresh, pause);
}

/**
 * Shows why a request has failed. Returns true if another attempt can help.
 * @param {unknown} error
 */
function report(error) {
  if (error instanceof Refusal && error.status === 401) {
    lock(error.message);
    return false;
  }
  const cause = error instanceof Refusal ? `The broker refuses: ${error.message}.` : "The broker does not answer. Check that it runs, and that any SSH tunnel to it is open.";
  notify(shown ? `${cause} These figures are from ${clock(new Date(shown.at))}.` : cause);
  return true;
}

/** @param {string} text */
function notify(text) {
  show(byId("notice"), text);
  byId("notice").hidden = text === "";
}

/** @param {string} reason */
function lock(reason) {
  shown = null;
  notify("");
  for (const id of ["view", "table", "way", "tabs", "live"]) show(byId(id));
  show(byId("reason"), reason.replace(/^./, (first) => first.toUpperCase()).replace(/.$/, "$&."));
  byId("locked").hidden = false;
  byId("main").hidden = true;
  byId("pause").hidden = true;
}

function render() {
  if (!shown) return;
  const { state, at } = shown;
  byId("locked").hidden = true;
  byId("main").hidden = false;
  renderFrame(state, at);
  // The view changes with its first answer, so that it never shows the rows of another one.
  if (shown.view !== view) return;

  const width = Math.max(VIEW_WIDTH_MIN, byId("view").clientWidth);
  const columns = width >= view.charts.length * (CHART_WIDTH_MIN + CARD_GAP) ? view.charts.length : 1;
  const frame = { width: Math.floor((width + CARD_GAP) / columns) - CARD_GAP - CARD_FRAME, at, pointer };
  const charts = view.charts.map((name) => chartCard(CHART_TITLES[name], state.charts[name], frame));
  show(
    byId("view"),
    view === VIEWS[0] && problemList(state.attention, state.broker.uptime_s),
    view === VIEWS[0] && figures(state.broker),
    charts.length > 0 && html("div", { class: columns > 1 ? "charts across" : "charts" }, ...charts),
    state.map && mapCard(state.map, state.broker.node, choice.find, width - CARD_FRAME),
    state.table?.lines ? linesCard(state.table.lines) : null,
    state.table?.shares ? sharesCard(state.table.shares) : null,
    state.table?.holders ? tableCard("holders", "Clients with the highest usage", state.table.holders, HOLDER_COLUMNS) : null,
  );
  // An update copies only attributes, and the value of a selector is a property.
  const selector = document.querySelector("select#tenant");
  if (selector instanceof HTMLSelectElement && selector.value !== tenant) {
    selector.value = state.map?.tenants.includes(tenant) ? tenant : "";
  }

  byId("trace").hidden = view.name !== "trace";
  byId("list").hidden = !view.table;
  if (view.table && state.table) {
    show(byId("list-title"), view.table.title);
    search.placeholder = view.table.hint;
    search.ariaLabel = `Search: ${view.table.hint}`;
    show(byId("table"), ...tableOf(state.table, view.table.columns, choice, view.table.name));
  }
  document.body.dataset.view = view.name;
}

/**
 * Shows header and footer.
 * @param {State} state
 * @param {number} at
 */
function renderFrame({ broker, attention }, at) {
  const problems = attention.problems.length + attention.omitted;
  const counter = problems > 0 && html("span", { class: `badge ${attention.problems[0].level}` }, String(problems));
  const tab = (/** @type {typeof view} */ one) =>
    html("a", { href: `#view=${one.name}`, "aria-current": one === view && "page" }, one.title, one === VIEWS[0] && counter);
  document.title = `${problems > 0 ? `(${problems}) ` : ""}${broker.node} · Glocal`;
  show(byId("node"), broker.node, html("span", { class: "quiet" }, broker.fabric));
  show(byId("tabs"), ...viewsOf(broker).map(tab));
  const isLive = !isPaused && byId("notice").hidden;
  show(byId("live"), html("i", { class: isLive && "on" }), clock(new Date(at)));
  show(byId("pause"), isPaused ? "Resume" : "Pause");
  byId("pause").hidden = false;
  show(byId("about"), `Glocal ${broker.version} · up ${duration(broker.uptime_s)} · bundle ${broker.bundle_revision}`);
  byId("controller-keys").hidden = !broker.is_controller;
}

/** Takes key, view, search and tenant from the address. */
async function navigate() {
  try {
    await useKey();
  } catch (error) {
    report(error);
    return;
  }
  const address = new URLSearchParams(location.hash.slice(1));
  view = VIEWS.find((one) => one.name === address.get("view")) ?? VIEWS[0];
  choice = { find: address.get("find") ?? "", sort: view.table?.sort ?? "", reverse: false, rows: LENGTHS[0] };
  tenant = address.get("tenant") ?? "";
  search.value = choice.find;
  await refresh();
  // In a narrow window, not all tabs are visible.
  byId("tabs").querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  // A large map stands between a broker that was chosen and its edges.
  if (view.hasMap && choice.find !== "") byId("list").scrollIntoView({ block: "nearest" });
}

/**
 * Returns the address of a view with a search, which keeps the selected tenant.
 * @param {string} name
 * @param {string} find
 */
function addressOf(name, find) {
  const address = new URLSearchParams({ view: name, find });
  if (tenant !== "") address.set("tenant", tenant);
  return `#${address}`;
}

/** @param {Event} event */
function onTenant({ target }) {
  if (!(target instanceof HTMLSelectElement)) return;
  tenant = target.value;
  history.replaceState(null, "", addressOf(view.name, choice.find));
  refresh();
}

function onSearch() {
  choice.find = search.value.trim();
  history.replaceState(null, "", addressOf(view.name, choice.find));
  clearTimeout(timer);
  asked += 1;
  timer = window.setTimeout(refresh, TYPING_MS);
}

async function onTrace() {
  const fields = [...new FormData(probe)].map(([name, value]) => [name, String(value).trim()]);
  try {
    show(byId("way"), ...way(await askTrace(Object.fromEntries(fields.filter(([, value]) => value !== "")))));
  } catch (error) {
    show(byId("way"), html("p", { class: "bad" }, error instanceof Refusal ? error.message : "The broker does not answer."));
  }
}

function togglePause() {
  isPaused = !isPaused;
  refresh();
}

function toggleTheme() {
  const theme = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = theme;
  localStorage.setItem("glocal-theme", theme);
}

/** @param {Element} button */
async function copy(button) {
  const code = button.parentElement?.querySelector("code");
  if (!code) return;
  // Without a secure context there is no clipboard. The selection then lets the operator copy.
  getSelection()?.selectAllChildren(code);
  const isCopied = await navigator.clipboard?.writeText(code.textContent ?? "").then(() => true, () => false);
  if (isCopied) show(button, "Copied");
}

/** @param {Element} target */
function activate(target) {
  const control = target.closest("[data-sort], [data-rows], [data-copy], [data-broker]");
  if (!(control instanceof HTMLElement || control instanceof SVGElement)) return;
  const { sort, rows, broker } = control.dataset;
  if (sort) {
    choice = { ...choice, sort, reverse: sort === choice.sort && !choice.reverse && !view.table?.isOneWay };
    refresh();
  } else if (rows) {
    choice.rows = Number(rows);
    refresh();
  } else if (broker) {
    location.hash = addressOf("fabric", broker);
  } else {
    copy(control);
  }
}

/**
 * Returns the views that a broker has.
 * @param {{ is_controller: boolean } | undefined} broker
 */
function viewsOf(broker) {
  return VIEWS.filter((one) => broker?.is_controller || !one.needsController);
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || !(target instanceof Element)) return;
  if (target.matches("input, select")) {
    if (key === "Escape" && target instanceof HTMLElement) target.blur();
    return;
  }
  const brokers = [...document.querySelectorAll("#map .broker")];
  const step = { ArrowDown: 1, ArrowRight: 1, ArrowUp: -1, ArrowLeft: -1 }[key];
  const chosen = viewsOf(shown?.state.broker)[VIEW_KEYS.indexOf(key)];
  if (brokers.includes(target) && step) {
    /** @type {SVGElement} */ (brokers.at((brokers.indexOf(target) + step) % brokers.length)).focus();
  } else if (brokers.includes(target) && key === "Enter") {
    activate(target);
  } else if (chosen) {
    location.hash = `view=${chosen.name}`;
  } else if (key === "/") {
    (view.name === "trace" ? probe.querySelector("input") : search)?.focus();
  } else if (key === "p") {
    togglePause();
  } else if (key === "t") {
    toggleTheme();
  } else {
    return;
  }
  event.preventDefault();
}

/** @param {PointerEvent} event */
function onPointer({ target, clientX }) {
  const chart = target instanceof Element ? target.closest("[data-chart]") : null;
  if (!chart && !pointer) return;
  pointer = chart && { title: chart.getAttribute("data-chart") ?? "", x: clientX - chart.getBoundingClientRect().left };
  render();
}

const prefersDark = matchMedia("(prefers-color-scheme: dark)").matches;
document.documentElement.dataset.theme = localStorage.getItem("glocal-theme") ?? (prefersDark ? "dark" : "light");
byId("theme").addEventListener("click", toggleTheme);
byId("pause").addEventListener("click", togglePause);
byId("view").addEventListener("change", onTenant);
search.addEventListener("input", onSearch);
probe.addEventListener("submit", (event) => {
  event.preventDefault();
  onTrace();
});
document.addEventListener("click", ({ target }) => target instanceof Element && activate(target));
document.addEventListener("keydown", onKey);
document.addEventListener("pointermove", onPointer);
document.addEventListener("visibilitychange", () => shown && !document.hidden && !isPaused && refresh());
addEventListener("hashchange", navigate);
addEventListener("resize", render);
navigate();
