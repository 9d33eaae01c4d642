// NestJS: a microservice with the options of the transport's README. Node.js has no syntax for decorators, so they are called.

import "reflect-metadata";
import { NatsJetStreamClientProxy, NatsJetStreamServer, NatsJetStreamTransport } from "@nestjs-plugins/nestjs-nats-jetstream-transport";
import { Controller, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { Ctx, EventPattern, Payload } from "@nestjs/microservices";
import { createInterface } from "node:readline";
import { lastValueFrom } from "rxjs";
import { tls, url } from "./settings.js";

const connectionOptions = { servers: new URL(url).host, tls };

class Orders {
  created({ job }, context) {
    context.message.ack();
    console.log(`> event ${job}`);
  }
}
Reflect.defineMetadata("design:paramtypes", [Object, Object], Orders.prototype, "created");
Payload()(Orders.prototype, "created", 0);
Ctx()(Orders.prototype, "created", 1);
EventPattern("order.created")(Orders.prototype, "created", Object.getOwnPropertyDescriptor(Orders.prototype, "created"));
Controller()(Orders);

class App {}
Module({ imports: [NatsJetStreamTransport.register({ connectionOptions })], controllers: [Orders] })(App);

async function serve() {
  const strategy = new NatsJetStreamServer({
    connectionOptions,
    consumerOptions: {
      deliverGroup: "myservice-group",
      durable: "myservice-durable",
      deliverTo: "myservice-messages",
      manualAck: true,
    },
    streamConfig: { name: "mystream", subjects: ["order.*"] },
  });
  const service = await NestFactory.createMicroservice(App, { strategy });
  await service.listen();
  console.log("> ready");
}

async function send() {
  const app = await NestFactory.createApplicationContext(App);
  const client = app.get(NatsJetStreamClientProxy);
  for await (const job of createInterface({ input: process.stdin })) {
    await lastValueFrom(client.emit("order.created", { job }));
    console.log(`> sent ${job}`);
  }
  await client.close();
}

await { serve, send }[process.argv[2]]();
