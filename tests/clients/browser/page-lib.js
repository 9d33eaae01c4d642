// What the test of the broker's page and its screenshots share.

import { chromium } from "playwright-core";
import { glocal } from "./report.js";

const FLAGS = [
  ...["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run"],
  ...["--disable-background-networking", "--disable-component-update", "--disable-sync"],
];
export const VIEWS = ["overview", "fabric", "tenants", "sessions", "queues", "trace", "streams", "copies"];
// Enough for a busy machine.
export const PATIENCE_S = 120;

export const launch = (executable, directory, ...flags) =>
  chromium.launch({ executablePath: executable, args: [...FLAGS, ...flags], env: { ...process.env, HOME: directory } });

// Returns the address that 'glocal page' prints.
export const invite = async (binary, state) => (await glocal(binary, "page", "--state-dir", state)).stdout.trim();

export async function newPage(browser, settings = {}) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, ...settings });
  context.setDefaultTimeout(PATIENCE_S * 500);
  return context.newPage();
}

export const shown = (page, view) => page.locator(`body[data-view=${view}] #main`).waitFor();

// Changes the view with its key.
export async function visit(page, view) {
  await page.keyboard.press("Escape");
  await page.keyboard.press(String(VIEWS.indexOf(view) + 1));
  await shown(page, view);
}

// Fills in the form of the trace with the keyboard, and waits for a text in the answer.
export async function trace(page, tenant, subject, text) {
  await visit(page, "trace");
  await page.keyboard.press("/");
  for (const [value, next] of [[tenant, "Tab"], [subject, "Enter"]]) {
    await page.keyboard.press("Control+a");
    await page.keyboard.insertText(value);
    await page.keyboard.press(next);
  }
  await page.locator("#way", { hasText: text }).waitFor();
}

// Returns the texts that leave the window, are cut off, or are squeezed into a column of a few letters.
export const unreadableTexts = (page) =>
  page.evaluate(() => {
    const isUnreadable = (element) => {
      const box = element.getBoundingClientRect();
      const isSqueezed = element.matches(".command code, .problems p, .branches li > :last-child") && box.width < 200;
      const isCut = element.clientWidth > 0 && element.scrollWidth > element.clientWidth + 1;
      return box.width > 0 && (box.left < 0 || box.right > innerWidth || isCut || isSqueezed);
    };
    const texts = document.querySelectorAll("h1, h2, h3, p, nav, nav a, button, input, code, dd, th, td, .scroll, .branches li > *");
    return [...texts].filter(isUnreadable).map((element) => `${element.tagName} ${element.textContent.slice(0, 30)}`);
  });

// Returns the boxes of the map's brokers that overlap another, leave the map, or are narrower than their names.
export const unreadableBrokers = (page) =>
  page.evaluate(() => {
    const map = document.getElementById("map").getBoundingClientRect();
    const boxes = [...document.querySelectorAll("#map .broker")].map((broker) => ({
      name: broker.dataset.broker,
      box: broker.querySelector("rect").getBoundingClientRect(),
      text: broker.querySelector("text").getBoundingClientRect(),
    }));
    const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
    const isInside = (a) => a.left >= map.left && a.right <= map.right && a.top >= map.top && a.bottom <= map.bottom;
    const isClear = (one) => boxes.every((other) => other === one || !overlap(one.box, other.box));
    const isReadable = (one) => isClear(one) && isInside(one.box) && one.text.width <= one.box.width && one.text.height >= 10;
    return boxes.filter((one) => !isReadable(one)).map((one) => one.name);
  });
