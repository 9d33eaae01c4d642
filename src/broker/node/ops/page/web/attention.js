// The list of problems, and the broker's key figures.

import { html } from "./dom.js";
import { bytes, count, counted, duration } from "./format.js";

/** Seconds for which the broker remembers drops and refusals. */
const HISTORY_S = 15 * 60;
/** Seconds after a start in which a stuck queue may not show yet. */
const EARLY_S = 120;
const YEAR_S = 365 * 86400;

/**
 * @param {State["attention"]} attention
 * @param {number} uptime Seconds since the broker's start.
 */
export function problemList({ summary, problems, omitted, notes, notes_omitted }, uptime) {
  const fabric = summary !== null && html("span", { id: "summary" }, summary);
  const noted = notes.length > 0 && listOf("Needs no action", notes, notes_omitted);
  if (problems.length > 0) return html("section", { id: "attention", class: "card" }, listOf("Needs attention", problems, omitted, fabric), noted);

  const isEarly = uptime < EARLY_S;
  const span = uptime < HISTORY_S ? `since the broker's start ${duration(uptime)} ago. Earlier events are only in its log` : "in the last 15 minutes";
  const state = isEarly ? "Stuck queues may not show yet." : "Edges, queues, replication, quotas and certificates are healthy.";
  const checked = `${state} No owed message was lost, and no allowed work was refused ${span}.`;
  const title = isEarly ? "Nothing needs attention so far, but the broker has just started" : "✓ Nothing needs attention";
  const calm = html("div", { class: "heading" }, html("h2", {}, title), fabric);
  return html("section", { id: "attention", class: "card calm" }, calm, html("p", {}, checked), noted);
}

/**
 * @param {string} title
 * @param {Problem[]} problems
 * @param {number} omitted
 * @param {Element | false} remark
 */
function listOf(title, problems, omitted, remark = false) {
  const more = omitted > 0 && html("span", { class: "quiet" }, `${count(omitted)} more are not listed.`);
  const heading = html("div", { class: "heading" }, html("h2", {}, title), remark, more);
  return html("div", { class: "listing" }, heading, html("ul", { class: "problems" }, ...problems.map(problem)));
}

/** @param {Problem} problem */
function problem({ level, title, cause, command, place, since_s, last_s }) {
  let time = "";
  if (since_s !== null) time = `for ${duration(since_s)}`;
  if (last_s !== null) time = last_s < 5 ? "now" : `${duration(last_s)} ago`;
  return html(
    "li",
    { class: level },
    html("span", { class: `badge ${level}` }, level),
    html("div", {}, html("h3", {}, title, " ", html("span", { class: "quiet" }, time)), html("p", {}, cause)),
    commandLine(command, place),
  );
}

/**
 * Returns a command with a button that copies it.
 * @param {string} command
 * @param {string | null} place Machine or identity that it needs.
 */
export function commandLine(command, place) {
  const copy = html("button", { type: "button", "data-copy": true, "aria-label": `Copy ${command}` }, "Copy");
  // The flag that names this broker is the same in all commands.
  const [, words, flag] = /^(.*?)( --dir .*)?$/s.exec(command) ?? [];
  const code = html("code", { title: command }, words, html("span", {}, flag));
  return html("div", { class: "command" }, code, place !== null && html("span", { class: "quiet" }, place), copy);
}

/** @param {Broker} broker */
export function figures(broker) {
  const left = (/** @type {number} */ end) => (end * 1000 > Date.now() ? duration(end - Date.now() / 1000) : "expired");
  const { cell, outlook } = broker;
  return html(
    "dl",
    { class: "figures" },
    figure("Reachable brokers", count(broker.reachable), `of ${count(broker.brokers)}`, broker.reachable < broker.brokers),
    figure("Edges up", count(broker.edges_up), `of ${count(broker.edges)}`, broker.edges_up < broker.edges),
    figure("Tenants", count(broker.tenants), ""),
    figure("Sessions", count(broker.sessions), ""),
    figure("Memory", bytes(broker.memory_bytes), `of ${bytes(broker.memory_bytes_max)}`),
    figure("Stored here", bytes(broker.stored_bytes), ""),
    cell && figure("Cell", cell.role, cellRemark(cell), cell.problem !== null),
    figure("Certificate valid", left(broker.certificate_ends), ""),
    figure("Bundle valid", left(broker.bundle_ends), ""),
    broker.backup_age_s !== null && figure("Last backup", duration(broker.backup_age_s), "ago"),
    outlook && figure("Accepts sessions in an outage", left(outlook.new_sessions_until), `limited by its ${outlook.limited_by}`),
    ...(outlook ? roomFigures(outlook) : []),
  );
}

/** @param {Outlook} outlook */
function roomFigures({ sites: [first], disk_room_bytes, disk_lasts_s }) {
  const lasts = (/** @type {number | null} */ seconds) => {
    if (seconds === null) return "no growth seen";
    return seconds > YEAR_S ? "over a year" : duration(seconds);
  };
  return [
    first && figure("Site's quota lasts", lasts(first.quota_lasts_s), first.quota_lasts_s === null ? "" : `for ${first.tenant}`),
    disk_room_bytes !== null && figure("Disk lasts", lasts(disk_lasts_s), `${bytes(disk_room_bytes)} left`),
  ];
}

/** @param {NonNullable<Broker["cell"]>} cell */
function cellRemark(cell) {
  if (cell.role === "active") return cell.answers ? counted(cell.takeovers, "takeover") : "cannot serve";
  return `${cell.active ?? "nobody"} is active`;
}

/**
 * @param {string} name
 * @param {string} value
 * @param {string} remark
 */
function figure(name, value, remark, isBad = false) {
  return html("div", {}, html("dt", {}, name), html("dd", {}, html("b", { class: isBad && "bad" }, value), " ", remark));
}
