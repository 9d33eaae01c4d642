// Each tenant's share of this broker's edges.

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

/** @param {Table} table */
export function sharesCard(table) {
  // The broker sends the busiest rows. In that order, they would change places with each update.
  const name = (/** @type {Row} */ row) => `${row.edge} ${row.tenant}`;
  const rows = table.rows.toSorted((one, other) => name(one).localeCompare(name(other)));
  const title = rows.length < table.found ? `Shares: the ${rows.length} busiest of ${count(table.found)}` : "Shares";
  return tableCard("shares", title, { ...table, rows }, COLUMNS);
}
