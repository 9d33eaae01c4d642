// Each tenant's share of this broker's edges, and of the line that they share.

import { bitsPerSecond, bytes, count, rate } from "./format.js";
import { tableCard } from "./table.js";

/** @type {import("./table.js").Column[]} */
const COLUMNS = [
  { key: "edge", title: "Edge" },
  { key: "to", title: "Sent to" },
  { key: "tenant", title: "Tenant" },
  { key: "weight", title: "Weight", number: count },
  { key: "rate", title: "Rate", number: bitsPerSecond },
  { key: "limit", title: "Edge's limit", number: bitsPerSecond },
  { key: "messages", title: "Messages/s", number: rate },
  { key: "delay", title: "Queueing delay", number: (/** @type {number} */ delay) => `${count(delay)} ms` },
  { key: "retransmitted", title: "Retransmitted", number: bytes },
].map((column) => ({ ...column, isFixed: true }));

/** @type {import("./table.js").Column[]} */
const LINE_COLUMNS = [
  { key: "direction", title: "Direction" },
  { key: "tenant", title: "Tenant" },
  { key: "weight", title: "Weight", number: count },
  { key: "guaranteed", title: "Guaranteed", number: bitsPerSecond },
  { key: "achieved", title: "Achieved", number: bitsPerSecond },
  { key: "limit", title: "Line's rate", number: bitsPerSecond },
  { key: "source", title: "Rate is" },
  { key: "used", title: "Line's use", number: bitsPerSecond },
].map((column) => ({ ...column, isFixed: true }));

/** @param {Table} table */
export function sharesCard(table) {
  return busiestCard("shares", "Shares", table, COLUMNS);
}

/** @param {Table} table */
export function linesCard(table) {
  return busiestCard("lines", "Shares of the line", table, LINE_COLUMNS);
}

/**
 * @param {string} id
 * @param {string} heading
 * @param {Table} table
 * @param {import("./table.js").Column[]} columns
 */
function busiestCard(id, heading, table, columns) {
  // The broker sends the busiest rows. In that order, they would change places with each update.
  const name = (/** @type {Row} */ row) => `${row.edge ?? row.direction} ${row.tenant}`;
  const rows = table.rows.toSorted((one, other) => name(one).localeCompare(name(other)));
  const title = rows.length < table.found ? `${heading}: the ${rows.length} busiest of ${count(table.found)}` : heading;
  return tableCard(id, title, { ...table, rows }, columns);
}
