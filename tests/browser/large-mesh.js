// The dashboard of 200 services in 10 namespaces. Argument: its URL.
import assert from "node:assert/strict";

import { inspect, smallestLabel, withPage } from "./browser.js";

/** Checks that the nodes are large enough to read, and that none covers another. */
async function checkNodes(page) {
  // One script finds and measures them, because a refresh replaces the elements.
  const boxes = await page.evaluate(() => [...document.querySelectorAll(".node")].map((it) => it.getBoundingClientRect().toJSON()));
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  assert.ok(boxes.every((a) => a.width > 50 && boxes.every((b) => a === b || !overlap(a, b))), JSON.stringify(boxes));
}

await withPage(async (page) => {
  await page.goto(process.argv[2]);
  assert.equal(await page.locator('.node[data-node^="Namespace/"]').count(), 10);
  await inspect(page, "large-graph");
  await checkNodes(page);

  await page.locator('.node[data-node="Namespace/shop/"]').click();
  await page.waitForURL(/ns=shop/);
  await page.mouse.move(0, 0);
  assert.equal(await page.locator('.node[data-node^="Workload/shop/"]').count(), 20);
  await inspect(page, "large-namespace");
  assert.ok((await smallestLabel(page)) >= 10);
  await page.getByText("Some nodes are out of view").waitFor();
  await page.keyboard.press("0");
  await page.getByText("Some nodes are out of view").waitFor({ state: "hidden" });
  await checkNodes(page);

  await page.getByRole("region", { name: "Needs attention" }).getByRole("link").nth(1).click();
  await page.getByRole("region", { name: "Callers" }).waitFor();
  await inspect(page, "large-workload");

  await page.goto(`${process.argv[2]}list`);
  assert.equal(await page.getByRole("region", { name: "Services" }).locator("tbody tr").count(), 200);
  await inspect(page, "large-list");
  await page.getByRole("link", { name: "Control plane" }).click();
  await page.getByRole("region", { name: "Controllers" }).waitFor();
  await inspect(page, "large-control-plane");
});
