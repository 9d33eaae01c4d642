// A worker with the default settings of nats.js. It prints the payload of each job that it has run.
// usage: worker.js URL CA CERT KEY STREAM MILLISECONDS

import { jetstream } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";
import { setTimeout as sleep } from "node:timers/promises";

const [url, caFile, certFile, keyFile, stream, milliseconds] = process.argv.slice(2);
const connection = await connect({ servers: url, tls: { caFile, certFile, keyFile } });
const consumer = await jetstream(connection).consumers.get(stream, "workers");
for await (const job of await consumer.consume()) {
  await sleep(Number(milliseconds));
  console.log(job.string());
  job.ack();
}
