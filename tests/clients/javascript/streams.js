// Streams with nats.js. tests/clients/README.md lists the steps of the work queue, which are the same for all libraries.

import { jetstreamManager } from "@nats-io/jetstream";
import { nanos } from "@nats-io/nats-core";
import * as buckets from "./buckets.js";
import * as copies from "./copies.js";
import { parse, runScenario, SLACK, watchdog } from "./harness.js";

const BURST = 4000;
const timeout = 30_000;

async function workQueue(s) {
  const manager = await jetstreamManager(await s.connect(), { timeout });
  const js = manager.jetstream();
  const consumer = async (name, more) => {
    await manager.consumers.add("JS", { durable_name: name, filter_subject: `js.${name}`, ack_policy: "explicit", ...more });
    return js.consumers.get("JS", name);
  };
  const created = await manager.streams.add({ name: "JS", subjects: ["js.>"], retention: "workqueue" });
  s.expect("created", created.config.max_msgs, -1);
  s.expect("streams in the account", (await manager.getAccountInfo()).streams, 1);
  s.expect("names", await manager.streams.names().next(), ["JS"]);
  for (const name of ["published", "duplicate"]) {
    const stored = await js.publish("js.retry", "job", { msgID: "one" });
    s.expect(name, [stored.stream, stored.seq, stored.duplicate], ["JS", 1, name === "duplicate"]);
  }

  const retry = await consumer("retry", { backoff: [100, 300, 60_000].map(nanos), max_deliver: 5 });
  const began = performance.now();
  for (const delivery of [1, 2, 3, 4]) {
    const m = await retry.next();
    const seen = [m.subject, m.string(), m.headers.get("Nats-Msg-Id"), m.seq, m.info.deliveryCount];
    s.expect(`delivery ${delivery}`, seen, ["js.retry", "job", "one", 1, delivery]);
    if (delivery === 3) {
      s.expect("has backed off", performance.now() - began > 390, true);
      m.nak();
    }
    if (delivery === 4) await m.ackAck({ timeout });
  }

  const answers = await Promise.all(Array.from({ length: BURST }, (_, n) => js.publish("js.burst", `${n}`, { timeout })));
  s.expect("stored in order", answers.filter((stored, n) => stored.seq === n + 2).length, BURST);
  const workers = await consumer("burst");
  s.expect("pending", (await workers.info()).num_pending, BURST);
  let [pulled, inOrder] = [0, 0];
  while (pulled < BURST - 100) {
    for await (const m of await workers.fetch({ max_messages: 300 })) {
      inOrder += m.string() === `${pulled++}`;
      await (pulled % 300 ? m.ack() : m.ackAck({ timeout }));
    }
  }
  s.expect("pulled in order", inOrder, BURST - 100);
  const info = await workers.info();
  s.expect("consumer", [info.num_pending, info.num_ack_pending, info.ack_floor.stream_seq], [100, 0, BURST - 99]);
  const { state } = await manager.streams.info("JS");
  s.expect("stream", [state.messages, state.last_seq, state.consumer_count], [100, BURST + 1, 2]);

  // `consume` pulls again by itself.
  let consumed = 0;
  for await (const _ of await workers.consume({ max_messages: 30 })) if (++consumed === 100) break;
  s.expect("consumed", consumed, 100);

  s.expect("purged", (await manager.streams.purge("JS")).purged, 100);
  await manager.streams.delete("JS");
  s.expect("deleted", await manager.streams.info("JS").catch((error) => error.name), "StreamNotFoundError");
}

const options = parse();
watchdog(options.watchdog);
let fine = true;
// The work queue counts the streams of the account, so it comes first.
for (const [name, body] of Object.entries({ work_queue: workQueue, ...buckets.SCENARIOS, ...copies.SCENARIOS })) {
  if (options.scenario !== "all" && !options.scenario.split(",").includes(name)) continue;
  fine = (await runScenario(options, name, body, 2 * timeout * SLACK)) && fine;
}
process.exit(fine ? 0 : 1);
