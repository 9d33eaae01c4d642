// Compares the displayed shares of an edge with the subscribers' counts, and selects a tenant on the map.
// run/tests/edge_traffic_test.sh has made the fabric and its traffic.

import { statSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { invite, launch, newPage, PATIENCE_S, shown, trace, unreadableTexts, visit } from "./page-lib.js";
import { check, equal, glocal, options } from "./report.js";

/** @typedef {{ messages: number, bytes: number }} Rates Both are per second. */

const TENANTS = ["acme", "beta"];
const PAYLOAD_BYTES = 1000;
/** A subscriber prints the subject and the payload of each message. */
const LINE_BYTES = "load \n".length + PAYLOAD_BYTES;
const SAMPLE_MS = 1000;
/** The broker averages over a third of this time. */
const COUNTING_S_MIN = 15;
const TOLERANCE = 0.1;

const { binary, state, executable, directory, edge } = options("binary", "state", "executable", "directory", "edge");
const browser = await launch(executable, directory);
const page = await newPage(browser);
await page.goto(await invite(binary, state));
await shown(page, "overview");
await visit(page, "fabric");

/** Returns the number of messages that each tenant's subscriber has got. */
const received = () => TENANTS.map((tenant) => statSync(`${directory}/run/${tenant}.out`).size / LINE_BYTES);

/** @type {(tenant: string) => Promise<Rates>} */
async function ofCommand(tenant) {
  const { stdout } = await glocal(binary, "edges", "--state-dir", state, "--tenant", tenant, "--json");
  const [share] = JSON.parse(stdout).edges.find(({ name }) => name === edge).shares;
  return { messages: share.messages_per_s, bytes: share.bytes_per_s };
}

/** @type {(tenant: string) => Promise<Rates>} */
async function ofDashboard(tenant) {
  const row = page.locator("#shares tr", { hasText: edge }).filter({ hasText: tenant });
  const cell = async (title) => Number.parseFloat(await row.locator(`[data-title="${title}"]`).textContent());
  return { messages: await cell("Messages/s"), bytes: ((await cell("Rate")) * 1000) / 8 };
}

/**
 * Compares the mean of all displayed rates with the subscribers' counts over the same time. A display lags by some
 * seconds, so on a busy machine the comparison needs longer. It never drops a sample, so a wrong rate stays wrong.
 * @param {typeof ofCommand} displayed
 */
async function agrees(displayed) {
  const isNear = (value, wanted) => Math.abs(value - wanted) < TOLERANCE * wanted;
  const before = received();
  const began = performance.now();
  const sums = TENANTS.map(() => ({ messages: 0, bytes: 0 }));
  for (let samples = 1; browser.isConnected(); samples += 1) {
    await setTimeout(SAMPLE_MS);
    for (const [index, rates] of (await Promise.all(TENANTS.map(displayed))).entries()) {
      sums[index].messages += rates.messages;
      sums[index].bytes += rates.bytes;
    }
    const seconds = (performance.now() - began) / 1000;
    if (seconds < COUNTING_S_MIN) continue;

    const counted = received().map((messages, index) => (messages - before[index]) / seconds);
    const means = sums.map(({ messages, bytes }) => [messages / samples, bytes / samples / PAYLOAD_BYTES]);
    const text = (rates) => rates.map((rate) => rate.toFixed(1)).join(" ");
    process.stdout.write(`      counted ${text(counted)}; displayed in messages and kB ${text(means.flat())}\n`);
    if (means.every((rates, index) => rates.every((rate) => isNear(rate, counted[index])))) return;
  }
}

await check("the command's rates agree with the subscribers' counts", () => agrees(ofCommand), PATIENCE_S);
await check("so do the dashboard's", () => agrees(ofDashboard), PATIENCE_S);
await page.screenshot({ path: `${directory}/shares.png` });

await check("a selected tenant has its brokers, edges and shares, also after a reload", async () => {
  const names = (selector) => page.locator(selector).evaluateAll((all) => all.map((one) => one.dataset.broker ?? one.dataset.edge));
  await page.selectOption("#tenant", "gamma");
  await page.locator("#map .broker.faded").waitFor();
  await page.reload();
  await page.locator("#map .broker.faded").waitFor();
  equal(await page.inputValue("#tenant"), "gamma");
  equal(await names("#map .faded"), [edge, "plant/b1"]);
  equal((await names("#map .broker.carries")).sort(), ["hq/broker", "lab/b2"]);
  equal(await names("#map .no-path"), []);
  equal(await page.locator("#shares [data-title=Tenant]").allTextContents(), ["gamma"]);
}, PATIENCE_S);

await check("a broker of the tenant without a path is marked", async () => {
  await page.selectOption("#tenant", "delta");
  await page.locator('#map .no-path[data-broker="plant/b1"]').waitFor();
  await page.screenshot({ path: `${directory}/highlight.png` });
}, PATIENCE_S);

await check("the view fits a phone", async () => {
  await page.setViewportSize({ width: 375, height: 800 });
  await page.selectOption("#tenant", "");
  await page.locator("#shares tr", { hasText: "acme" }).first().waitFor();
  equal(await unreadableTexts(page), []);
}, PATIENCE_S);

await check("the trace shows the queue", () => trace(page, "beta", "T.beta.bulk.load", `it waits for the edge ${edge}`), PATIENCE_S);
await browser.close();
