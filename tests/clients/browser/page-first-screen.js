// Checks that the first screen of a controller's page names some brokers, and that its map marks them. run/tests/status_test.sh has
// made the fabric and its faults.

import { invite, launch, newPage, PATIENCE_S, shown, visit } from "./page-lib.js";
import { check, equal, options } from "./report.js";

const { binary, state, executable, directory, lost, full } = options("binary", "state", "executable", "directory", "lost", "full");
const browser = await launch(executable, directory);
const page = await newPage(browser);
await page.goto(await invite(binary, state));
await shown(page, "overview");

await check("the page's first screen names them, too", async () => {
  await page.screenshot({ path: `${directory}/first-screen.png` });
  const visible = await page.evaluate(() => {
    const titles = [...document.querySelectorAll("#attention li.critical h3")];
    return titles.filter((title) => title.getBoundingClientRect().bottom <= innerHeight).map((title) => title.textContent);
  });
  const words = visible.join(" ").split(/[\s,]+/);
  equal([...lost.split(" "), full].filter((broker) => !words.includes(broker)), []);
}, PATIENCE_S);

await check("the footer has a key for each tab, and a short bundle number", async () => {
  const tabs = await page.locator("#tabs a").evaluateAll((all) => all.map((one) => one.hash.split("=")[1]));
  const footer = await page.locator("footer").innerText();
  equal([/1–9 0 b views/.test(footer), /bundle r\d/.test(footer), tabs.length], [true, true, 11]);
  for (const [index, key] of [..."1234567890b"].entries()) {
    await page.keyboard.press("Escape");
    await page.keyboard.press(key);
    await shown(page, tabs[index]);
  }
}, PATIENCE_S);

await check("the map marks the full site", async () => {
  await visit(page, "fabric");
  equal(await page.locator("#map .broker.critical").evaluateAll((all) => all.map((one) => one.dataset.broker)), [full]);
}, PATIENCE_S);
await browser.close();
