// A program of MQTT.js with its default settings and a certificate. It prints the protocol levels that have worked.
// usage: device.js URL CA CERT KEY

import mqtt from "mqtt";
import assert from "node:assert/strict";
import { on } from "node:events";
import { readFileSync } from "node:fs";

const [url, ...files] = process.argv.slice(2);
const [ca, cert, key] = files.map((file) => readFileSync(file));

async function dialogue(options) {
  const client = await mqtt.connectAsync(url, { ca, cert, key, ...options }, false);
  const level = client.options.protocolVersion;
  const messages = on(client, "message");
  const next = async () => (await messages.next()).value[2];

  await client.publishAsync(`js${level}/state`, "on", { qos: 1, retain: true });
  await client.subscribeAsync(`js${level}/#`, { qos: 2 });
  const retained = await next();
  assert.deepEqual([retained.topic, String(retained.payload), retained.retain], [`js${level}/state`, "on", true]);

  const properties = { contentType: "text/plain", responseTopic: "js/answer", userProperties: { unit: "°C" } };
  for (const qos of [0, 1, 2]) {
    await client.publishAsync(`js${level}/value`, "21", { qos, properties });
    const message = await next();
    assert.deepEqual([message.topic, String(message.payload), message.qos], [`js${level}/value`, "21", qos]);
    if (level === 5) assert.deepEqual(JSON.parse(JSON.stringify(message.properties)), properties);
  }
  await client.endAsync();
  return level;
}

console.log(JSON.stringify([await dialogue({}), await dialogue({ protocolVersion: 5 })]));
