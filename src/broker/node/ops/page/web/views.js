// The views of the page: their charts, and the columns of their tables.

import { html } from "./dom.js";
import { bytes, bytesPerSecond, count, duration, millis, percent, rate } from "./format.js";

/**
 * @typedef {object} View
 * @property {string} name Name in the address.
 * @property {string} title
 * @property {(keyof State["charts"])[]} charts
 * @property {boolean} [hasMap]
 * @property {boolean} [needsController]
 * @property {{ name: string, title: string, hint: string, sort: string, columns: import("./table.js").Column[], isOneWay?: boolean }} [table]
 */

export const CHART_TITLES = {
  tenants: "Messages/s by tenant",
  drops: "Drops/s by tenant",
  sessions: "Sessions by tenant",
  agents: "Publishes/s by client",
  queues: "Backlog by queue",
};

/** @param {string} state */
function badge(state) {
  /** @type {Record<string, string>} */
  const levels = { ok: "good", up: "good", paused: "neutral", unknown: "neutral", unused: "neutral", full: "warning", "giving-up": "warning" };
  /** @type {Record<string, string>} */
  const ofCopies = { current: "good", quiet: "good", copying: "good", connecting: "neutral", unreachable: "warning" };
  /** @type {Record<string, string>} */
  const ofDevices = { connected: "good", absent: "neutral" };
  /** @type {Record<string, string>} */
  const ofBrokers = { problems: "warning", awaited: "neutral", away: "neutral", "never-called": "neutral", "not-joined": "neutral", revoked: "neutral" };
  const level = levels[state] ?? ofCopies[state] ?? ofDevices[state] ?? ofBrokers[state] ?? "critical";
  return html("span", { class: `badge ${level}` }, state);
}

/** @param {string} tenant */
const sessionsOf = (tenant) => html("a", { href: `#${new URLSearchParams({ view: "sessions", find: tenant })}` }, tenant);

/** @param {string} stream */
const copiesOf = (stream) => html("a", { href: `#${new URLSearchParams({ view: "copies", find: stream })}` }, stream);

/** @param {string} text */
const code = (text) => html("code", {}, text);

/** @param {number} value */
const isAny = (value) => value > 0;

/** Columns of the clients that hold most in the stores of MQTT sessions. @type {import("./table.js").Column[]} */
export const HOLDER_COLUMNS = [
  { key: "tenant", title: "Tenant", text: sessionsOf },
  { key: "name", title: "Client or @store" },
  { key: "percent", title: "Limit used", number: (/** @type {number} */ value) => percent(value / 100) },
  { key: "sessions", title: "Sessions", number: count },
  { key: "filters", title: "Subs", number: count },
  { key: "memory", title: "Memory", number: bytes },
  { key: "queued", title: "Queued", number: bytes },
  { key: "retained", title: "Retained", number: bytes },
  { key: "dropped", title: "Dropped", number: count, isBad: isAny },
  { key: "refused", title: "Refused", number: count, isBad: isAny },
].map((column) => ({ ...column, isFixed: true }));

/** @type {View[]} */
export const VIEWS = [
  { name: "overview", title: "Overview", charts: ["tenants", "sessions", "queues"], hasMap: true },
  {
    name: "fabric",
    title: "Fabric",
    charts: [],
    hasMap: true,
    table: {
      name: "edges",
      title: "Edges",
      hint: "Broker, edge, or a tenant's full id",
      sort: "urgency",
      columns: [
        { key: "edge", title: "Edge" },
        { key: "ends", title: "Between" },
        { key: "state", title: "State", text: badge },
        { key: "transport", title: "Transport" },
        { key: "rtt", title: "Round trip", number: millis },
        { key: "sent", title: "Sent", number: bytesPerSecond },
        { key: "received", title: "Received", number: bytesPerSecond },
        { key: "queued", title: "Queued", number: bytes },
        { key: "tenants", title: "Tenants", number: count },
        { key: "carries", title: "Carries", isFixed: true },
        { key: "loss", title: "Loss", number: (permille) => percent(permille / 1000) },
        { key: "cost", title: "Cost", number: count },
        { key: "parts", title: "Parts of the cost", isFixed: true },
      ],
    },
  },
  {
    name: "tenants",
    title: "Tenants",
    charts: ["tenants", "drops"],
    table: {
      name: "tenants",
      title: "Tenants on this broker",
      hint: "Tenant",
      sort: "incoming",
      columns: [
        { key: "tenant", title: "Tenant", text: sessionsOf },
        { key: "sessions", title: "Sessions", number: count },
        { key: "incoming", title: "Messages/s", number: rate },
        { key: "published", title: "Published/s", number: rate },
        { key: "bytes", title: "Payload", number: bytesPerSecond },
        { key: "delivered", title: "Delivered/s", number: rate },
        { key: "dropped", title: "Dropped", number: count, isBad: isAny },
        { key: "refused", title: "Refused", number: count, isBad: isAny },
        { key: "memory", title: "Memory", number: bytes },
        { key: "stored", title: "Stored", number: bytes },
        { key: "quota", title: "Quota used", number: percent, isBad: (part) => part >= 0.9 },
        { key: "backlog", title: "Backlog", number: count },
      ],
    },
  },
  {
    name: "sessions",
    title: "Sessions",
    charts: ["agents", "sessions"],
    table: {
      name: "sessions",
      title: "Sessions on this broker",
      hint: "Tenant or client",
      sort: "messages",
      isOneWay: true,
      columns: [
        { key: "session", title: "Id", number: String, isFixed: true },
        { key: "tenant", title: "Tenant", isFixed: true },
        { key: "agent", title: "Client", isFixed: true },
        { key: "remote", title: "Address", isFixed: true },
        { key: "protocol", title: "Protocol", isFixed: true },
        { key: "client", title: "Client id", isFixed: true },
        { key: "messages", title: "Publishes/s", number: rate },
        { key: "bytes", title: "Payload", number: bytesPerSecond },
        { key: "received", title: "Received/s", number: rate },
        { key: "drops", title: "Drops/s", number: rate, isBad: isAny },
        { key: "cpu", title: "CPU", number: (micros) => percent(micros / 1e6) },
        { key: "memory", title: "Memory", number: bytes },
        { key: "backlog", title: "Backlog", number: bytes },
        { key: "subscriptions", title: "Subs", number: count },
        { key: "filters", title: "Filters", text: code, isFixed: true },
      ],
    },
  },
  {
    name: "queues",
    title: "Queues",
    charts: ["queues"],
    table: {
      name: "queues",
      title: "Queues on this broker",
      hint: "Tenant, stream, consumer or state",
      sort: "urgency",
      columns: [
        { key: "tenant", title: "Tenant", text: sessionsOf },
        { key: "stream", title: "Stream" },
        { key: "consumer", title: "Consumer" },
        { key: "state", title: "State", text: badge },
        { key: "pending", title: "Pending", number: count },
        { key: "unacknowledged", title: "At workers", number: count },
        { key: "dead", title: "Dead", number: count, isBad: isAny },
        { key: "pulls", title: "Waiting pulls", number: count },
        { key: "waiting", title: "No progress for", number: duration },
      ],
    },
  },
  { name: "trace", title: "Trace", charts: [] },
  {
    name: "streams",
    title: "Streams",
    charts: [],
    table: {
      name: "streams",
      title: "Streams and buckets on this broker",
      hint: "Tenant, name, kind or state",
      sort: "bytes",
      columns: [
        { key: "tenant", title: "Tenant", text: sessionsOf },
        { key: "store", title: "Store" },
        { key: "stream", title: "Stream", text: copiesOf },
        { key: "kind", title: "Kind" },
        { key: "messages", title: "Messages", number: count },
        { key: "bytes", title: "Size", number: bytes },
        { key: "consumers", title: "Consumers", number: count },
        { key: "copies", title: "Replication" },
        { key: "state", title: "Worst state", text: badge },
      ],
    },
  },
  {
    name: "copies",
    title: "Replication",
    charts: [],
    table: {
      name: "copies",
      title: "Sources and mirrors on this broker",
      hint: "Tenant, stream, origin or state",
      sort: "urgency",
      columns: [
        { key: "tenant", title: "Tenant", text: sessionsOf },
        { key: "stream", title: "Stream" },
        { key: "kind", title: "Kind" },
        { key: "origin", title: "Origin" },
        { key: "state", title: "State", text: badge },
        { key: "lag", title: "Lag", number: count },
        { key: "silence", title: "No contact for", number: duration },
        { key: "missed", title: "Missed", number: count, isBad: isAny },
        { key: "restarts", title: "Restarts", number: count },
      ],
    },
  },
  {
    name: "devices",
    title: "Devices",
    charts: [],
    table: {
      name: "devices",
      title: "Stored MQTT sessions on this broker, and its queues for other stores",
      hint: "Tenant, client, client id, store or state",
      sort: "backlog",
      columns: [
        { key: "tenant", title: "Tenant", text: sessionsOf },
        { key: "agent", title: "Client" },
        { key: "client", title: "Client id" },
        { key: "peer", title: "Other store" },
        { key: "devices", title: "Its devices", number: count },
        { key: "state", title: "State", text: badge },
        { key: "absent", title: "Absent for", number: duration },
        { key: "waiting", title: "Messages", number: count },
        { key: "backlog", title: "Backlog", number: bytes },
        { key: "dropped", title: "Dropped", number: count, isBad: isAny },
      ],
    },
  },
  {
    name: "usage",
    title: "Usage",
    charts: [],
    table: {
      name: "usage",
      title: "This month so far, at this broker and at those that it controls. 'glocal usage' also names incomplete days",
      hint: "Tenant",
      sort: "accepted",
      columns: [
        { key: "tenant", title: "Tenant" },
        { key: "accepted", title: "Accepted", number: count },
        { key: "accepted_bytes", title: "Their payload", number: bytes },
        { key: "delivered", title: "Delivered", number: count },
        { key: "delivered_bytes", title: "Their payload", number: bytes },
        { key: "fetched", title: "Fetched", number: count },
        { key: "refused", title: "Refused", number: count },
        { key: "edges", title: "On edges", number: bytes },
        { key: "stored", title: "Peak stored", number: bytes },
      ],
    },
  },
  {
    name: "brokers",
    title: "Brokers",
    charts: [],
    needsController: true,
    table: {
      name: "brokers",
      title: "Reports of the other brokers",
      hint: "Broker, state, release or problem",
      sort: "urgency",
      columns: [
        { key: "broker", title: "Broker" },
        { key: "state", title: "State", text: badge },
        { key: "release", title: "Release" },
        { key: "called", title: "Last contact", number: duration },
        { key: "backup", title: "Backup age", number: duration },
        { key: "problems", title: "Problems", number: count, isBad: isAny },
        { key: "first", title: "First problem", isFixed: true },
      ],
    },
  },
];
