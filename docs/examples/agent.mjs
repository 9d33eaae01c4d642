// A sensor and a worker, with nats.js (npm install @nats-io/transport-node).
import { setTimeout } from "node:timers/promises";
import { connect, headers } from "@nats-io/transport-node";

// Publishes a reading every second. The next reading replaces a lost one, so the class is tele.
async function sensor(client) {
  const tele = headers();
  tele.set("Glocal-Class", "tele");
  for (let count = 0; ; count++) {
    client.publish("readings.javascript", String(20 + (count % 5)), { headers: tele });
    await setTimeout(1000);
  }
}

// Prints readings. Each reading goes to one member of the queue group "workers".
async function worker(client) {
  for await (const reading of client.subscribe("readings.*", { queue: "workers" })) {
    console.log(reading.subject, reading.string());
  }
}

const [role, servers, caFile, certFile, keyFile] = process.argv.slice(2);
const run = { sensor, worker }[role];
if (!run || !keyFile) {
  console.error("usage: node agent.mjs sensor|worker SERVER ROOT CERTIFICATE KEY");
  process.exit(1);
}
// With paths in place of contents, each connection reads the file that 'glocal renew' has written. The attempts go on if that comes late.
const tls = { caFile, certFile, keyFile };
await run(await connect({ servers, tls, maxReconnectAttempts: -1, ignoreAuthErrorAbort: true }));
