// Tables. The broker has searched, sorted and cut their rows.

import { html } from "./dom.js";
import { count } from "./format.js";

/** Numbers of rows that a table can have. The broker sends no more than the last. */
export const LENGTHS = [25, 100, 500];
/** Number of characters up to which a cell shares its line with others in a narrow window. */
const SHORT_TEXT = 14;

/**
 * @typedef {object} Column
 * @property {string} key Name of the cell in a row, and of the order.
 * @property {string} title
 * @property {(value: number) => string} [number] Format of a numeric column.
 * @property {(value: number) => boolean} [isBad]
 * @property {(text: string) => Element} [text] Content of a cell with text, unless it is plain.
 * @property {boolean} [isFixed] True if the table cannot be sorted by it.
 */

/**
 * @param {Table} table
 * @param {Column[]} columns
 * @param {Choice} choice
 * @param {string} things
 */
export function tableOf(table, columns, choice, things) {
  let summary = `${count(table.rows.length)} of ${count(table.found)} ${things}`;
  if (table.found === 0) summary = `No ${things}`;
  if (choice.find !== "") summary += ` that match, of ${count(table.total)} in all`;
  if (table.omitted > 0) summary += `. ${count(table.omitted)} ${things === "streams" ? "smaller" : "less urgent"} ones are not listed`;
  const longer = LENGTHS.find((length) => length > choice.rows);
  const more = table.found > table.rows.length && longer !== undefined && html("button", { type: "button", "data-rows": longer }, "Show more");
  return [grid(table, columns, choice), html("p", { class: "summary quiet" }, html("span", {}, summary), more)];
}

/**
 * Returns a card with a table whose order and length are fixed, unless it has no rows.
 * @param {string} id
 * @param {string} title
 * @param {Table} table
 * @param {Column[]} columns
 */
export function tableCard(id, title, table, columns) {
  const heading = html("div", { class: "heading" }, html("h2", {}, title));
  const choice = { find: "", sort: "", reverse: false, rows: 0 };
  return table.rows.length > 0 && html("section", { id, class: "card" }, heading, grid(table, columns, choice));
}

/**
 * @param {Table} table
 * @param {Column[]} columns
 * @param {Choice} choice
 */
function grid(table, columns, choice) {
  const head = html("thead", {}, html("tr", {}, ...columns.map((column) => header(column, choice))));
  const rows = table.rows.map((row) => html("tr", {}, ...columns.map((column) => cell(column, row[column.key]))));
  return html("div", { class: "scroll" }, html("table", {}, head, html("tbody", {}, ...rows)));
}

/**
 * @param {Column} column
 * @param {Choice} choice
 */
function header({ key, title, number, isFixed }, choice) {
  const direction = Boolean(number) === choice.reverse ? "ascending" : "descending";
  const content = isFixed ? title : html("button", { type: "button", "data-sort": key }, title);
  return html("th", { scope: "col", class: number ? "number" : null, "aria-sort": choice.sort === key && direction }, content);
}

/**
 * @param {Column} column
 * @param {Row[string]} value
 */
function cell(column, value) {
  // In a narrow window, each cell shows the title of its column.
  const label = { "data-title": column.title };
  if (value === null) return html("td", { ...label, class: column.number ? "number zero" : "zero" }, "–");
  if (typeof value === "string") {
    return html("td", { ...label, title: value, class: value.length > SHORT_TEXT && "long" }, column.text?.(value) ?? value);
  }
  const classes = `number${value === 0 ? " zero" : ""}${column.isBad?.(value) ? " bad" : ""}`;
  return html("td", { ...label, class: classes }, (column.number ?? String)(value));
}
