// Sources and mirrors within one store, with nats.js. at_site.js and the differential test cover those between stores.

import { jetstreamManager } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { sleep, SLACK } from "./harness.js";

const timeout = 6000 * SLACK;

// Returns the information about a copy once it has this sequence and no lag. The scenario's time limit ends the wait.
async function caughtUp(manager, name, lastSequence) {
  for (;;) {
    const info = await manager.streams.info(name);
    const entries = info.sources ?? [info.mirror];
    if (info.state.last_seq >= lastSequence && entries.every((entry) => entry.lag === 0)) return info;
    await sleep(20);
  }
}

async function mirrorFromTime(s) {
  const manager = await jetstreamManager(await s.connect(), { timeout });
  const js = manager.jetstream();
  const [origin, copy] = [s.prefix, `${s.prefix}mirror`];
  await manager.streams.add({ name: origin, subjects: [s.subject("*")] });
  for (const key of ["a", "a", "b", "a"]) await js.publish(s.subject(key), key);
  const { timestamp } = await manager.streams.getMessage(origin, { seq: 2 });

  const rule = { src: s.subject("a"), dest: s.subject("renamed") };
  await manager.streams.add({ name: copy, mirror: { name: origin, opt_start_time: timestamp, subject_transforms: [rule] } });
  const { mirror, state } = await caughtUp(manager, copy, 4);
  s.expect("mirror", [mirror.name === origin, s.relative(mirror.subject_transforms[0].dest), mirror.active >= 0], [true, "renamed", true]);
  s.expect("state", [state.messages, state.first_seq], [2, 2]);
  s.expect("time", (await manager.streams.getMessage(copy, { seq: 2 })).timestamp === timestamp, true);
  const seen = [];
  for await (const m of await (await js.consumers.get(copy)).fetch({ max_messages: 2 })) seen.push([m.seq, s.relative(m.subject)]);
  s.expect("ordered consumer", seen, [[2, "renamed"], [4, "renamed"]]);
  // An update sends the configuration back as the server has given it.
  s.expect("update", (await manager.streams.update(copy, { max_msgs: 1 })).config.max_msgs, 1);
  for (const name of [copy, origin]) await manager.streams.delete(name);
}

async function copiedBuckets(s) {
  const manager = await jetstreamManager(await s.connect(), { timeout });
  const buckets = new Kvm(manager.jetstream());
  const create = (end, more) => buckets.create(s.prefix + end, { history: 2, timeout, ...more });
  const [first, second] = [await create("first"), await create("second")];
  for (const value of ["1", "2", "3"]) await first.put("a", value);
  await second.put("b", "4");

  const collector = await create("all", { sources: [{ name: `${s.prefix}first` }, { name: `${s.prefix}second` }] });
  await caughtUp(manager, `KV_${s.prefix}all`, 3);
  await collector.put("c", "5");
  await second.delete("b");
  await caughtUp(manager, `KV_${s.prefix}all`, 5);
  const values = [];
  for (const key of ["a", "b", "c"]) values.push(await collector.get(key));
  s.expect("collected", values.map((entry) => [entry.string(), entry.operation]), [["3", "PUT"], ["", "DEL"], ["5", "PUT"]]);

  // The tenant has a rule that denies, so a copy needs a filter.
  const mirror = await create("mirror", { mirror: { name: `${s.prefix}first`, filter_subject: `$KV.${s.prefix}first.>` } });
  const name = `KV_${s.prefix}mirror`;
  s.expect("mirrored", (await caughtUp(manager, name, 3)).state.messages, 2);
  await first.purge("a");
  s.expect("purged", (await caughtUp(manager, name, 4)).state.messages, 1);
  const marker = await manager.direct.getMessage(name, { last_by_subj: `$KV.${s.prefix}first.a` });
  s.expect("marker", [marker.seq, marker.header.get("KV-Operation")], [4, "PURGE"]);
  for (const bucket of [mirror, collector, first, second]) await bucket.destroy();
}

export const SCENARIOS = { mirror_from_time: mirrorFromTime, copied_buckets: copiedBuckets };
