// Key-value buckets, object stores and batched gets with nats.js. Each call's result or error is a fact.

import { jetstreamManager } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { sleep, SLACK } from "./harness.js";

const timeout = 6000 * SLACK;

const entry = (e) => e && [e.key, e.string(), e.length, e.revision, e.delta, e.operation];
const object = (o) => o && [o.name, o.description, o.size, o.chunks, o.digest, o.deleted, o.revision];
const refusal = (call) => call.then(() => "accepted", (error) => `${error.name} ${error.code}`);
const connectManager = async (s) => jetstreamManager(await s.connect(), { timeout });

async function all(iterator, show = (value) => value) {
  const values = [];
  for await (const value of await iterator) values.push(show(value));
  return values;
}

// Returns a function that waits for the next values of a watcher.
function reader(watcher, show) {
  const iterator = watcher[Symbol.asyncIterator]();
  return async (count) => {
    const values = [];
    while (values.length < count) values.push(show((await iterator.next()).value));
    return values;
  };
}

async function keyValues(s) {
  const buckets = new Kvm((await connectManager(s)).jetstream());
  const kv = await buckets.create(s.prefix, { history: 3, timeout });
  s.expect("no keys", await all(kv.keys()), []);
  s.expect("no history", await all(kv.history()), []);
  s.expect("no value", await kv.get("a"), null);
  s.expect("create", await kv.create("a", "one"), 1);
  s.expect("create again", await refusal(kv.create("a", "two")), "JetStreamApiError 10071");
  s.expect("update", await kv.update("a", "two", 1), 2);
  s.expect("late update", await refusal(kv.update("a", "three", 1)), "JetStreamApiError 10071");
  for (const key of ["b", "c.x", "c.y", "b"]) await kv.put(key, `value of ${key}`);
  await kv.delete("c.x");
  await kv.purge("b");
  s.expect("keys", await all(kv.keys()), ["a", "c.y"]);
  s.expect("keys of two filters", await all(kv.keys(["b", "c.*"])), ["c.y"]);
  for (const key of ["a", "b", "c.x"]) s.fact(`get ${key}`, entry(await kv.get(key)));
  for (const revision of [1, 3, 5]) s.fact(`get revision ${revision}`, entry(await kv.get("a", { revision })));
  s.fact("history", await all(kv.history(), entry));
  s.fact("history of two filters", await all(kv.history({ key: ["a", "c.x"] }), entry));
  const status = await kv.status();
  s.fact("status", [status.values, status.size, status.history, status.ttl, status.streamInfo.config.allow_direct]);
  s.expect("listed", (await all(buckets.list(), (one) => one.bucket)).includes(s.prefix), true);

  // Each watcher has its options, and the number of stored entries that it gets.
  const watchers = [
    [{}, 4],
    [{ include: "history" }, 6],
    [{ include: "updates" }, 0],
    [{ key: ["a", "c.y"], headers_only: true }, 2],
    [{ ignoreDeletes: true }, 2],
    [{ resumeFromRevision: 5 }, 3],
  ];
  const readers = new Map();
  for (const [options, stored] of watchers) {
    const read = reader(await kv.watch(options), (e) => [...entry(e), e.isUpdate]);
    readers.set(JSON.stringify(options), read);
    s.fact(`watch ${JSON.stringify(options)}`, await read(stored));
  }
  await kv.put("a", "new");
  for (const [options, read] of readers) s.fact(`update ${options}`, await read(1));
  s.expect("destroyed", await kv.destroy(), true);
}

async function timeToLive(s) {
  const kv = await new Kvm((await connectManager(s)).jetstream()).create(s.prefix, { markerTTL: 3_600_000, timeout });
  s.expect("marker's time", (await kv.status()).markerTTL, 3_600_000);
  await kv.create("long", "stays", "1h");
  await kv.create("short", "goes", "1s");
  while ((await kv.get("short"))?.operation !== "PURGE") await sleep(50);
  s.fact("marker", entry(await kv.get("short")));
  s.fact("history", await all(kv.history(), entry));
  s.fact("keys", await all(kv.keys()));
  // The end of a marker leaves no further marker.
  await kv.purge("long", { ttl: "1s" });
  while (await kv.get("long")) await sleep(50);
  const { state } = (await kv.status()).streamInfo;
  s.expect("stream", [state.messages, state.last_seq], [1, 4]);
  await kv.destroy();
}

async function objects(s) {
  const store = await new Objm((await connectManager(s)).jetstream()).create(s.prefix);
  s.expect("no objects", await store.list(), []);
  // Flow control allows less than this without an answer.
  const large = Buffer.alloc(3 << 20, "0123456789a");
  const info = await store.putBlob({ name: "large", description: "many chunks" }, large, { timeout });
  s.fact("put", object(info));
  s.expect("is equal", large.equals(await store.getBlob("large")), true);
  const read = reader(await store.watch({ includeHistory: true }), object);
  s.fact("stored", await read(1));
  s.fact("empty", object(await store.putBlob({ name: "empty" }, null, { timeout })));
  s.fact("watched", await read(1));
  s.fact("replace", object(await store.putBlob({ name: "large" }, Buffer.from("small"), { timeout })));
  s.fact("late put", await refusal(store.putBlob({ name: "large" }, null, { timeout, previousRevision: info.revision })));
  s.fact("link", object(await store.link("link", await store.info("large"))));
  s.expect("through the link", Buffer.from(await store.getBlob("link")).toString(), "small");
  await store.update("empty", { name: "renamed" });
  s.fact("delete", (await store.delete("large")).purged);
  s.expect("deleted", await store.getBlob("large"), null);
  s.fact("list", (await store.list()).map(object));
  s.expect("sealed", (await store.seal()).sealed, true);
  s.expect("destroyed", await store.destroy(), true);
}

async function batchedGets(s) {
  const manager = await connectManager(s);
  const js = manager.jetstream();
  await manager.streams.add({ name: s.prefix, subjects: [s.subject("*")], allow_direct: true });
  for (const key of "abcabca") await js.publish(s.subject(key), key);
  const show = (m) => [s.relative(m.subject), m.seq, m.lastSequence, m.pending, m.string()];
  const batch = (options) => all(manager.direct.getBatch(s.prefix, options), show);
  const last = (keys, options) => {
    const request = { multi_last: keys.map((key) => s.subject(key)), ...options };
    return all(manager.direct.getLastMessagesFor(s.prefix, request), show);
  };
  s.expect("sequences", (await batch({ seq: 2, batch: 3 })).map(([, seq]) => seq), [2, 3, 4]);
  s.fact("to the end", await batch({ seq: 5, batch: 10 }));
  s.fact("beyond the end", await refusal(batch({ seq: 8, batch: 10 })));
  s.fact("of a subject", await batch({ seq: 1, batch: 10, next_by_subj: s.subject("a") }));
  s.fact("from a time", await batch({ start_time: new Date(0), batch: 2 }));
  s.expect("last sequences", (await last(["*"])).map(([, seq]) => seq), [5, 6, 7]);
  s.fact("last of two", await last(["a", "b"]));
  s.fact("last up to a sequence", await last(["*"], { up_to_seq: 4 }));
  s.fact("last up to a time", await last(["*"], { up_to_time: new Date("2100-01-01") }));
  s.fact("last of none", await refusal(last(["x"])));
  await manager.streams.delete(s.prefix);
}

export const SCENARIOS = { key_values: keyValues, time_to_live: timeToLive, objects, batched_gets: batchedGets };
