// A program of nats.js at a site, with default settings but for the domain. tests/sites/programs.py explains its output.
// usage: at_site.js URL CA CERT KEY SITE

import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { connect } from "@nats-io/transport-node";
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

const [url, caFile, certFile, keyFile, domain] = process.argv.slice(2);
const timeout = process.env.CHECK_BOUNDS === "0" ? 60000 : 5000;
const connection = await connect({ servers: url, tls: { caFile, certFile, keyFile } });
const manager = await jetstreamManager(connection, { domain, timeout });
const streams = manager.jetstream();

const next = async (iterator) => (await iterator.next()).value;

async function follow(watcher, seen) {
  for await (const entry of watcher) seen.push(entry.string());
  assert.fail("the watch has ended");
}

await manager.streams.add({ name: "javascript", subjects: ["javascript"] });
await manager.streams.purge("javascript");
await manager.consumers.add("javascript", { durable_name: "pulled", ack_policy: "explicit" });
await manager.consumers.add("javascript", { durable_name: "pushed", ack_policy: "explicit", deliver_subject: "pushed" });
const pulled = await streams.consumers.get("javascript", "pulled");
const pushed = (await (await streams.consumers.getPushConsumer("javascript", "pushed")).consume())[Symbol.asyncIterator]();
const bucket = await new Kvm(streams).open("config");
const objects = await new Objm(streams).open("manuals");
// The write names the site, and reaches the origin.
const revision = await bucket.put("mode", "before");
assert.equal((await (await new Kvm(jetstream(connection, { timeout })).open("config")).get("mode")).revision, revision);
// The mirror shows each change a moment later.
for (const size of [300000, 200000]) {
  await objects.putBlob({ name: "javascript" }, new Uint8Array(size));
  while ((await objects.info("javascript"))?.size !== size) await sleep(50);
}
await objects.delete("javascript");
// The home has buckets of these names, too. Without a domain, a program at the site must read what it writes.
const own = [];
for (const store of [streams, jetstream(connection, { timeout })]) {
  own.push([await new Kvm(store).open("own"), await new Objm(store).open("own")]);
}
const seen = [null];
follow(await bucket.watch({ key: "mode" }), seen);

for (let turn = 0; ; turn++) {
  const payload = String(turn);
  assert.equal((await streams.publish("javascript", payload)).domain, domain);
  for (const message of [await pulled.next({ expires: timeout }), await next(pushed)]) {
    assert.equal(message.string(), payload);
    assert.ok(await message.ackAck({ timeout }));
  }
  assert.equal(Buffer.from(await objects.getBlob("pump")).toString(), "pump".repeat(70000));
  await own[turn % 2][0].put("javascript", payload);
  await own[turn % 2][1].putBlob({ name: "javascript" }, Buffer.from(payload));
  for (const [keys, files] of own) {
    assert.equal((await keys.get("javascript")).string(), payload);
    assert.equal(Buffer.from(await files.getBlob("javascript")).toString(), payload);
  }
  const watcher = await bucket.watch({ key: "mode" });
  const values = [(await bucket.get("mode")).string(), (await next(watcher[Symbol.asyncIterator]())).string(), seen.at(-1)];
  watcher.stop();
  console.log(JSON.stringify(values));
  await sleep(200);
}
