// Drives headless Chromium for the dashboard's tests. With DASHBOARD_SCREENSHOTS set to a
// directory, also saves a picture of each page that is checked.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import axe from "axe-core";
import { chromium } from "playwright-core";

const TIMEOUT_MS = 30_000;
const RETRY_MS = 250;

/** Runs `test` with a page. Fails on any script error, dialog, or request that leaves loopback. */
export async function withPage(test) {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  try {
    const context = await browser.newContext({ viewport: { width: 1440, height: 860 } });
    context.setDefaultTimeout(TIMEOUT_MS);
    const page = await context.newPage();
    const problems = [];
    page.on("pageerror", (error) => problems.push(`script error: ${error.message}`));
    page.on("dialog", (dialog) => problems.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
    page.on("console", (line) => line.text().includes("Content Security") && problems.push(line.text()));
    page.on("request", (request) => {
      if (new URL(request.url()).hostname !== "127.0.0.1") problems.push(`request to ${request.url()}`);
    });
    try {
      await test(page);
    } catch (error) {
      console.error(`the page ${page.url()} shows:\n${await page.innerText("body")}`);
      throw error;
    }
    assert.deepEqual(problems, []);
  } finally {
    await browser.close();
  }
}

/** Returns the section with this label. */
export const card = (page, name) => page.getByRole("region", { name, exact: true });

/** Saves a picture of the page, if pictures are wanted. */
export async function screenshot(page, name) {
  const directory = process.env.DASHBOARD_SCREENSHOTS;
  if (directory) await page.screenshot({ path: join(directory, `${name}.png`), fullPage: true });
}

/** Repeats `check` until it passes, and returns its result. */
export async function eventually(check) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(RETRY_MS);
    }
  }
}

/** Returns the height in pixels of the smallest text of the graph. */
export function smallestLabel(page) {
  return page.evaluate(() => {
    const size = (text) => parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a;
    return Math.min(...[...document.querySelectorAll("#graph text")].map(size));
  });
}

/** Checks the page's accessibility, and that it needs no horizontal scrolling. */
export async function inspect(page, name) {
  await screenshot(page, name);
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ runOnly: ["wcag2a", "wcag2aa"] }));
  const describe = ({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`;
  assert.deepEqual(violations.map(describe), [], name);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), name);
}

/** Waits until the page's data has been replaced once. */
export async function refreshed(page) {
  await page.evaluate(() => document.querySelector("#live > :last-child").classList.add("old"));
  await page.locator("#live > .old").waitFor({ state: "detached" });
}
