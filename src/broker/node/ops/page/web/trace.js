// The trace: this broker's step in the way of a message.

import { commandLine } from "./attention.js";
import { html } from "./dom.js";
import { bytes, count, counted } from "./format.js";

/** @param {Step} step */
export function way(step) {
  const unnamed = step.subscriber_count - step.subscribers.length;
  const branches = [
    ...step.notes.map((text) => branch("warning", "caution", text)),
    ...step.stops.map(({ cause, text }) => branch("critical", cause, text)),
    ...step.subscribers.map(({ agent, session_name, filter, queue, backlog_bytes }) => {
      const details = [queue !== null && `group ${queue}`, backlog_bytes > 0 && `${bytes(backlog_bytes)} queued`].filter(Boolean);
      const who = `${agent ?? "A client without a name"}, session ${session_name}, subscribes to `;
      return branch("good", "subscriber", who, html("code", {}, filter), details.length > 0 && ` (${details.join(", ")})`);
    }),
    unnamed > 0 && branch("good", "subscriber", `and ${count(unnamed)} more`),
    step.observer_count > 0 && branch("neutral", "observer", `${counted(step.observer_count, "subscription")} of other tenants`),
    step.home !== null && branch("good", "stream", `${step.site ? `The site ${step.site} on` : "The home"} ${step.home} ${step.is_request ? "responds to it" : "gets it for a stream"}.`),
    ...step.onward.map(({ edge, to, is_relay, targets, queued_bytes }) => {
      const behind = targets.every((target) => target === to) ? "" : `, for ${targets.join(", ")}`;
      const queued = queued_bytes > 0 ? ` ${bytes(queued_bytes)} queued ahead of it.` : "";
      return branch("good", "edge", `${edge} carries it${is_relay ? " sealed" : ""} to ${to}${behind}.${queued}`);
    }),
    ...step.queues.map(({ text }) => branch("warning", "queue", text)),
  ];
  const similar = step.similar.map((filter) => html("code", {}, filter));
  const command = `glocal trace --class ${step.class} -- '${step.subject.replaceAll("'", "'\\''")}'`;
  return [
    html("h3", {}, html("code", {}, step.subject), ` of ${step.tenant}, class ${step.class}, at ${step.node}`),
    html("ul", { class: "branches" }, ...branches),
    similar.length > 0 && html("p", { class: "similar" }, "Similar subjects with subscribers: ", ...similar),
    step.onward.length > 0 && html("p", { class: "quiet" }, "Other brokers respond only to a client's trace. This command traces the whole path:"),
    step.onward.length > 0 && commandLine(command, `as a client of ${step.tenant}`),
  ];
}

/** @type {(level: string, kind: string, ...content: import("./dom.js").Child[]) => Element} */
const branch = (level, kind, ...content) => html("li", {}, html("span", { class: `badge ${level}` }, kind), html("span", {}, ...content));
