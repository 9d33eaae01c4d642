// Moleculer: a service with a channel. The first attempt at each job fails, so that the adapter retries it.

import channels from "@moleculer/channels";
import moleculer from "moleculer";
import { createInterface } from "node:readline";
import { tls, url } from "./settings.js";

const adapter = { type: "NATS", options: { nats: { url, connectionOptions: { tls } } } };
const broker = new moleculer.ServiceBroker({ middlewares: [channels.Middleware({ adapter })] });

async function serve() {
  broker.createService({
    name: "workers",
    channels: {
      async "moleculer.jobs"({ job }, message) {
        console.log(`> ${message.redelivered ? "retried" : "failed"} ${job}`);
        if (!message.redelivered) throw new Error("the first attempt fails");
      },
    },
  });
  await broker.start();
  console.log("> ready");
}

async function send() {
  await broker.start();
  for await (const job of createInterface({ input: process.stdin })) {
    await broker.sendToChannel("moleculer.jobs", { job });
    console.log(`> sent ${job}`);
  }
  await broker.stop();
}

await { serve, send }[process.argv[2]]();
