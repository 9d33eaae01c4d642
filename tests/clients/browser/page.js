// The broker's page in headless Chromium. Prints a line for each check. run/tests/page_test.sh has made the fabric and its problems.

import { ok, match } from "node:assert/strict";
import { exec } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { connect, createServer as createTunnel } from "node:net";
import { dirname } from "node:path";
import { connect as connectTls } from "node:tls";
import { promisify } from "node:util";
import { invite, launch, newPage, PATIENCE_S, shown, trace, unreadableBrokers, unreadableTexts, VIEWS, visit } from "./page-lib.js";
import { check as checkWithin, equal, options } from "./report.js";

const { binary, state, executable, directory, markup, payload, agent, nats } = options(
  ...["binary", "state", "executable", "directory", "markup", "payload", "agent", "nats"],
);
const check = (what, action) => checkWithin(what, action, PATIENCE_S);
const text = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const column = (page, number) => page.locator(`#table td:nth-child(${number})`).allTextContents();

async function listen(server) {
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return server.address().port;
}

// Asserts that no name has become an element. All markup of this test has an image or a script.
async function assertNoInjection(page) {
  equal(await page.evaluate(() => [document.images.length, document.scripts.length, window.injected ?? null]), [1, 1, null]);
}

const browser = await launch(executable, directory, "--host-resolver-rules=MAP rebound.test 127.0.0.1");
const url = await invite(binary, state);
const { origin, port } = new URL(url);
const page = await newPage(browser, { colorScheme: "dark", permissions: ["clipboard-read", "clipboard-write"] });
const requests = [];
const answers = [];
const errors = [];
page.on("request", (request) => requests.push(request.url()));
page.on("response", (response) => answers.push(response.text().catch(() => "")));
page.on("pageerror", (error) => errors.push(error.message));
page.on("console", (message) => /Content Security|Trusted|attribute/.test(message.text()) && errors.push(message.text()));
const stranger = await newPage(browser);

await check("without a key, the page is locked and has no data", async () => {
  await stranger.goto(origin);
  await text(stranger, "#locked", "glocal page");
  ok(!(await stranger.content()).includes("broker-g"));
  equal(await stranger.evaluate(async () => (await fetch("/page/state")).status), 401);
});

await check("a foreign Host is refused, and does not use up the key", async () => {
  equal((await stranger.goto(url.replace("127.0.0.1", "rebound.test"))).status(), 403);
  const ask = async () => (await fetch("/metrics", { referrerPolicy: "no-referrer" })).status;
  equal(await stranger.evaluate(ask), 403);
});

await check("the key opens the page and leaves its address; a reload needs none", async () => {
  await page.goto(url);
  await shown(page, "overview");
  equal(page.url(), `${origin}/`);
  await page.reload();
  await text(page, "h1", "global/broker-g");
});

await check("a used key is refused", async () => {
  await stranger.goto(url);
  await text(stranger, "#locked", "This key was used");
});

await check("another port of this host gets no secret, and cannot use one", async () => {
  const secret = await page.evaluate(() => sessionStorage.getItem("glocal-secret"));
  const seen = [];
  const other = await listen(createServer((request, response) => response.end(String(seen.push(JSON.stringify(request.headers))))));
  const tab = await page.context().newPage();
  await tab.goto(await invite(binary, state));
  await shown(tab, "overview");
  const own = await tab.evaluate(() => sessionStorage.getItem("glocal-secret"));
  await tab.goto(`http://127.0.0.1:${other}/`);
  const stored = await tab.evaluate(() => JSON.stringify([sessionStorage, localStorage, document.cookie]));
  ok([secret, own].every((one) => one.length === 64 && !(stored + seen.join()).includes(one)));
  const ask = ([origin, secret]) => fetch(`${origin}/page/state`, { headers: { authorization: `Bearer ${secret}` } }).then(() => "answered", () => "refused");
  equal(await tab.evaluate(ask, [origin, secret]), "refused");
  await tab.close();
});

await check("a tunnel with another local port works", async () => {
  const tunnel = createTunnel((near) => {
    const far = connect(Number(port), "127.0.0.1").on("error", () => near.destroy());
    near.on("error", () => far.destroy()).pipe(far).pipe(near);
  });
  await stranger.goto((await invite(binary, state)).replace(origin, `http://localhost:${await listen(tunnel)}`));
  await shown(stranger, "overview");
});
await stranger.close();

await check("it lists the edge that is down first, then drops, refusals, the full quota and the certificate", async () => {
  await text(page, "#attention li:first-child", "Edge global-region-b is down, and region-b/broker-b cannot be reached");
  await text(page, "#attention", /live messages? of tenantB dropped \(rate-limited\)/);
  await text(page, "#attention", "1 operation of tenantA refused (cross-tenant)");
  await text(page, "#attention", "1 handshake refused (cert-untrusted)");
  await text(page, "#attention", /tenantB has used 9\d % of its storage/);
  await text(page, "#attention", "This broker's certificate ends soon");
});

await check("the commands for this broker run as they are, and can be copied", async () => {
  const commands = await page.locator("#attention code", { hasText: "--dir" }).allTextContents();
  ok(commands.length >= 2, commands.join());
  await text(page, "#attention", /The last one: (READ|WRITE) '.+' by region-/);
  const search = await page.locator("#attention code", { hasText: "DENY" }).first().textContent();
  ok((await promisify(exec)(search)).stdout.includes("DENY"), search);
  const env = { ...process.env, PATH: `${dirname(binary)}:${process.env.PATH}` };
  await Promise.all(commands.map((command) => promisify(exec)(command.replace(/^glocal top/, "$& --count 1"), { env })));
  await page.locator("#attention button").first().press("Enter");
  equal(await page.evaluate(() => navigator.clipboard.readText()), commands[0]);
});

await check("the map and the charts show the state", async () => {
  equal(await page.locator("#map .broker").count(), 3);
  equal(await page.locator("#map .broker.lost text").allTextContents(), ["✕ region-b/broker-b"]);
  equal([await page.locator("#map .edge.up").count(), await page.locator("#map .edge.down").count()], [1, 1]);
  equal(await unreadableBrokers(page), []);
  for (const legend of ["Messages/s by tenant", "Sessions by tenant", "Backlog by queue"]) await text(page, ".chart", new RegExp(`${legend}.*tenantA`));
});

await check("the keyboard walks the map, searches and sorts, and updates keep the focus", async () => {
  await page.locator("#map .broker.own").focus();
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await shown(page, "fabric");
  equal(await column(page, 1), ["global-region-a"]);
  await text(page, "#table", "tenantA, tenantB");

  await visit(page, "tenants");
  await page.keyboard.press("/");
  await page.keyboard.insertText("TENANT");
  await text(page, "#table", "2 of 2 tenants that match, of 3 in all");
  await page.keyboard.press("Tab");
  for (const [order, first] of [["ascending", "tenantA"], ["descending", "tenantB"]]) {
    await page.keyboard.press("Enter");
    await page.locator(`th:first-child[aria-sort=${order}]`).waitFor();
    equal((await column(page, 1))[0], first);
  }
});

await check("an edge that is down shows the tenants that it should carry", async () => {
  await visit(page, "fabric");
  await text(page, "#table tr", /global-region-b.*3.*tenantA, tenantB/);
});

await check("markup in names of agents, connections, subjects and streams stays text", async () => {
  const [ca, cert, key] = [`${dirname(agent)}/root.pem`, `${agent}.pem`, `${agent}.key`].map((file) => readFileSync(file));
  const socket = connect(Number(nats), "127.0.0.1");
  // TLS starts after INFO. On a busy machine, a client misses the short time in which it may begin with TLS.
  await once(socket, "data");
  const client = connectTls({ socket: socket.unref(), host: "127.0.0.1", ca, cert, key });
  await once(client.unref(), "secureConnect");
  client.write(`CONNECT {"name":"<img src=x onerror=injected=1>"}\r\nSUB nats.${markup} 1\r\n`);
  await visit(page, "sessions");
  await text(page, "#table tr", /tenantA–.*nameless\./);
  await text(page, "#table", `nameless.${markup}`);
  await text(page, "#table", `nats.${markup}`);
  await assertNoInjection(page);
  await page.locator("#find").fill("A/ALICE");
  await text(page, "#table", "that match");
  equal([...new Set(await column(page, 3))], ["region-a/alice"]);

  await visit(page, "queues");
  await text(page, "#table tr", `tenantA${markup}workers`);
  await assertNoInjection(page);
  await trace(page, "tenantA", `nameless.${markup}`, "A client without a name");
  await text(page, "#way h3", markup);
  await assertNoInjection(page);
  await trace(page, markup, "orders", `no tenant '${markup}'`);
  await assertNoInjection(page);
});

await check("it lists streams and copies, and the copy without an origin needs attention", async () => {
  await visit(page, "streams");
  await text(page, "#table tr", new RegExp(`all${markup}.*missing`));
  await assertNoInjection(page);
  await visit(page, "copies");
  await text(page, "#table tr", /absent@plant.*missing/);
  await text(page, "#table tr", /readings@plant.*current/);
  await assertNoInjection(page);
  await visit(page, "overview");
  await text(page, "#attention", "finds no origin");
});

await check("the trace names the next edge, and suggests a subject for a typo", async () => {
  await trace(page, "tenantA", "orders.new", "global-region-a carries it to region-a/broker-a");
  await trace(page, "tenantA", "ordres.new", "no subscription and no stream within reach");
  await text(page, "#way .similar", "orders.>");
});

await check("both themes have readable text, and the choice survives a reload", async () => {
  const brightness = () =>
    page.evaluate(() => {
      const of = (colour) => colour.match(/\d+/g).slice(0, 3).reduce((sum, part) => sum + Number(part), 0) / 765;
      const style = getComputedStyle(document.querySelector("header"));
      return Math.round(of(style.backgroundColor)) + "/" + Math.round(of(style.color));
    });
  await visit(page, "overview");
  equal(await brightness(), "0/1");
  await page.keyboard.press("t");
  await page.reload();
  await shown(page, "overview");
  equal(await brightness(), "1/0");
});

await check("each view is readable in a window of 390 px, and none fails in a window without width", async () => {
  await page.setViewportSize({ width: 390, height: 844 });
  for (const view of VIEWS.toReversed()) {
    await (view === "trace" ? trace(page, "tenantA", "orders.new", "carries it") : visit(page, view));
    equal([view, await unreadableTexts(page)], [view, []]);
  }
  equal(await unreadableBrokers(page), []);
  await page.setViewportSize({ width: 1, height: 844 });
  await page.evaluate(() => dispatchEvent(new Event("resize")));
  equal(errors, []);
  await page.setViewportSize({ width: 1440, height: 900 });
});

await check("no answer had a payload, no request went elsewhere, and nothing failed", async () => {
  const all = (await Promise.all(answers)).join();
  ok(all.includes("tenantA") && !all.includes(payload) && !all.includes(btoa(payload).slice(0, -4)));
  equal(requests.filter((request) => !request.startsWith(`${origin}/`)), []);
  equal(errors, []);
});

// From here on, the test changes the broker's answers.
async function alter(change) {
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.route("**/page/state?*", async (route) => {
    const response = await route.fetch();
    await route.fulfill(response.ok() ? { json: change(await response.text()) } : { response });
  });
}

await check("markup and direction marks in every text of an answer stay text", async () => {
  const hostile = `"'></title></svg><script>injected=1</script>${markup}\u202e`;
  await alter((json) => JSON.parse(json, (_, value) => (typeof value === "string" ? value + hostile : value)));
  for (const view of VIEWS.toReversed()) {
    await visit(page, view);
    await text(page, "h1", `${markup}\\u{202e}`);
    await assertNoInjection(page);
  }
});

await check("maps of a star, a ring and a tree of 100 brokers are readable", async () => {
  const name = (number) => (number === 0 ? "global/broker-g" : `region-${number % 10}/broker-${number}`);
  for (const [shape, parent] of Object.entries({ star: () => 0, ring: (n) => n - 1, tree: (n) => Math.floor((n - 1) / 9) })) {
    const brokers = Array.from({ length: 100 }, (_, n) => ({ name: name(n), reachable: true }));
    const edges = brokers.map((_, n) => ({ name: shape, ends: [name(n), name(n === 0 ? 99 : parent(n))], state: "up", bytes_per_s: null }));
    await alter((json) => ({ ...JSON.parse(json), map: { brokers, edges, tenants: [], highlight: null } }));
    await page.keyboard.press("p");
    await page.keyboard.press("p");
    await page.locator("#map", { hasText: `${shape}: up` }).waitFor();
    equal([await page.locator("#map .broker").count(), await unreadableBrokers(page)], [100, []]);
  }
});

await check("the policy stops markup, even if a script were to insert it", async () => {
  const insert = (markup) => Promise.resolve().then(() => (document.body.innerHTML = markup)).catch(String);
  match(await page.evaluate(insert, markup), /TrustedHTML/);
});

await check("a broker that does not answer, and an ended access, are shown", async () => {
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.route("**/page/state?*", (route) => route.abort());
  await text(page, "#notice", /The broker does not answer.*These figures are from/);
  await page.evaluate(() => sessionStorage.setItem("glocal-secret", "ended"));
  await page.unrouteAll();
  await text(page, "#locked", "access has expired");
  equal(await page.locator("#attention").count(), 0);
});

await browser.close();
