// Makes screenshots of each view of the broker's page, and checks that the map and the tables are readable.

import { invite, launch, newPage, PATIENCE_S, shown, trace, unreadableBrokers, VIEWS, visit } from "./page-lib.js";
import { check, equal, options } from "./report.js";

const { binary, state, executable, directory, prefix, brokers, tenant } = options(
  ...["binary", "state", "executable", "directory", "prefix", "brokers", "tenant"],
);
const browser = await launch(executable, directory);
const page = await newPage(browser, { colorScheme: "light" });
await page.goto(await invite(binary, state));
await shown(page, "overview");

async function shoot(view) {
  if (view === "trace") await trace(page, tenant, "orders.new", "orders.new");
  else await visit(page, view);
  // The chart of agents has samples only while its view is open.
  if (view === "sessions") await page.waitForTimeout(12_000);
  await page.keyboard.press("Escape");
  for (const theme of ["light", "dark"]) {
    await page.screenshot({ path: `${prefix}-${view}-${theme}.png`, fullPage: true });
    await page.keyboard.press("t");
  }
  const isTooWide = (element) => element.scrollWidth > element.clientWidth;
  equal(await page.evaluate(`[...document.querySelectorAll("html, .scroll")].some(${isTooWide})`), false);
}

await check("a queue without a worker is listed as stuck", () => page.getByText("No worker asks for messages").first().waitFor({ timeout: 0 }), 2 * PATIENCE_S);
for (const view of VIEWS.toReversed()) await check(`${prefix}-${view}-*.png fits the window`, () => shoot(view), PATIENCE_S);
await check(`all ${brokers} brokers are readable on the map`, async () => {
  equal([await page.locator("#map .broker").count(), await unreadableBrokers(page)], [Number(brokers), []]);
});
await browser.close();
