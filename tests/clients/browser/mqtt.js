// MQTT.js in headless Chromium, with a password at the WebSocket of 'glocal proxy'. The page is served under two origins, of which the
// proxy lists the first.

import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { chromium } from "playwright-core";
import { check, equal, options } from "./report.js";

const { url, user, password, port, executable } = options("url", "user", "password", "port", "executable");
const library = readFileSync(`${import.meta.dirname}/../mqtt/node_modules/mqtt/dist/mqtt.min.js`);
const server = createServer((request, response) => {
  const [type, body] = request.url === "/mqtt.js" ? ["text/javascript", library] : ["text/html", '<script src="mqtt.js"></script>'];
  response.writeHead(200, { "content-type": type }).end(body);
});
await new Promise((resolve) => server.listen(Number(port), "127.0.0.1", resolve));
const args = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
const browser = await chromium.launch({ executablePath: executable, args });

// Returns the device's own message, the code of its refusal, or "closed".
async function visit(host, secret) {
  const page = await browser.newPage();
  await page.goto(`http://${host}:${port}/`);
  const echo = ([url, username, password]) =>
    new Promise((resolve) => {
      const client = globalThis.mqtt.connect(`${url}/mqtt`, { username, password });
      client.on("connect", () => client.subscribe(`own/${username}`, () => client.publish(`own/${username}`, "from a page")));
      client.on("message", (_, payload) => resolve(payload.toString()));
      client.on("error", (error) => resolve(error.code ?? "closed"));
      client.on("close", () => resolve("closed"));
    });
  const result = await page.evaluate(echo, [url, user, secret]);
  await page.close();
  return result;
}

await check("a page publishes and subscribes", async () => equal(await visit("127.0.0.1", password), "from a page"), 60);
await check("a page with a wrong password is refused", async () => equal(await visit("127.0.0.1", "guess"), 4), 60);
await check("a page of another origin is refused", async () => equal(await visit("localhost", password), "closed"), 60);
await browser.close();
server.close();
