// A program of nats.js with default settings, and with only the rules of run/tests/purposes_test.sh.
// usage: purposes.js URL CA CERT KEY

import { jetstreamManager } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { connect } from "@nats-io/transport-node";
import assert from "node:assert/strict";

const [url, caFile, certFile, keyFile] = process.argv.slice(2);
const timeout = 60000;
const tls = { caFile, certFile, keyFile, host: new URL(url).hostname };
const connection = await connect({ servers: url, tls });
const manager = await jetstreamManager(connection, { timeout });
const streams = manager.jetstream();

// This consumer has no filter.
await manager.consumers.add("readings", { durable_name: "own", ack_policy: "explicit" });
const consumer = await streams.consumers.get("readings", "own");
for await (const message of await consumer.consume()) {
  assert.equal(message.string(), "71");
  assert.ok(await message.ackAck({ timeout }));
  break;
}
await consumer.delete();

const config = await new Kvm(streams).open("config");
assert.equal((await config.get("speed")).string(), "7");
for await (const key of await config.keys()) assert.equal(key, "speed");
for await (const entry of await config.watch()) {
  assert.equal(entry.string(), "7");
  break;
}
const state = await new Kvm(streams).open("state");
const changes = await state.watch({ key: "javascript" });
await state.put("javascript", "new");
for await (const entry of changes) {
  assert.equal(entry.string(), "new");
  break;
}
const files = await new Objm(streams).open("files");
for (const size of [300000, 200000]) {
  await files.putBlob({ name: "javascript" }, new Uint8Array(size));
  assert.equal((await files.getBlob("javascript")).length, size);
}

assert.deepEqual(await manager.streams.names().next(), ["KV_config", "KV_state", "OBJ_files", "readings"]);
await assert.rejects(manager.consumers.delete("KV_config", "theirs"), /not found/);
await assert.rejects(manager.consumers.add("KV_config", { durable_name: "kept", ack_policy: "none" }), /permission denied/);
for (const forbidden of [
  () => manager.consumers.delete("readings", "forward-sql"),
  () => streams.consumers.get("readings", "forward-sql"),
  () => manager.consumers.add("readings", { durable_name: "other", ack_policy: "explicit" }),
  () => manager.streams.purge("readings"),
  () => manager.streams.info("secrets"),
  () => config.put("speed", "0"),
]) {
  await assert.rejects(forbidden, /Permissions Violation/);
}
await connection.close();
