// A bad route is applied while the first page is open.
// Arguments: the dashboard's URL, and the command that applies the route.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";

import { card, inspect, withPage } from "./browser.js";

const [url, program, ...apply] = process.argv.slice(2);
/** One reporting interval and one refresh, with a margin. */
const LIMIT_MS = 15_000;

/** Checks that no visible label covers another. */
async function checkLabels(page) {
  const boxes = await page.locator(".link .label:visible").evaluateAll((all) => all.map((it) => it.getBoundingClientRect().toJSON()));
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  assert.ok(boxes.length >= 4 && boxes.every((a) => boxes.every((b) => a === b || !overlap(a, b))), JSON.stringify(boxes));
}

async function aSplitHasAServiceNode(page) {
  await page.goto(url);
  await page.locator('.node[data-node="Service/shop/api"]').waitFor();
  await page.locator('.node[data-node="Workload/shop/search"]').waitFor();
  const canary = page.locator('.link[data-to="Workload/shop/api-next"] .label');
  assert.match(await canary.textContent(), /^[\d.]+% · [\d.]+m?s$/);
  assert.equal(await canary.locator(".lock").count(), 1);
  assert.match(await card(page, "Needs attention").innerText(), /Nothing is failing/);
  await checkLabels(page);
  await inspect(page, "healthy-graph");
}

async function theFirstPageNamesTheChange(page) {
  execFileSync(program, apply);
  const cause = card(page, "Needs attention").getByText("HTTPRoute shop/search-migration created by");
  await cause.waitFor({ timeout: LIMIT_MS });
  assert.match(await card(page, "Needs attention").innerText(), /web → shop\/retired via shop\/search\s+\d+ of \d+ failed no_endpoint/);
  await page.locator('.node.healthy[data-node="Workload/shop/search"]').waitFor();
  assert.equal(await page.locator('.link[data-to="Service/shop/retired"] .label').textContent(), "✕ 100% failed");
  await checkLabels(page);
  await inspect(page, "failing-graph");
}

async function theListComesFirstOnAPhone(page) {
  const size = page.viewportSize();
  await page.setViewportSize({ width: 400, height: 800 });
  // One script measures all three, because a refresh replaces the elements.
  const tops = (selectors) => selectors.map((it) => document.querySelector(it).getBoundingClientRect().top);
  const [problems, ...others] = await page.evaluate(tops, [".problems", ".tiles", ".canvas"]);
  assert.ok(problems < Math.min(...others));
  await inspect(page, "failing-graph-phone");
  await page.setViewportSize(size);
}

async function filtersNarrowTheGraph(page) {
  await page.getByRole("link", { name: "Problems" }).click();
  await page.waitForURL(/show=problems/);
  assert.equal(await page.locator(".node").count(), 3);
  await page.goto(url);
  await page.getByLabel("Filter the graph by name").fill("next");
  await page.keyboard.press("Enter");
  await page.waitForURL(/find=next/);
  assert.deepEqual(await page.locator(".node .name").allTextContents(), ["svc/api", "api-next", "web"]);
}

async function anEdgeLeadsToTheFailingRequests(page) {
  await page.goto(url);
  await page.locator('.link[data-to="Service/shop/search"] .label').click();
  await page.waitForURL(/from=Workload%2Fshop%2Fweb&kind=Service&name=search/);
  await page.locator(".chart .marker", { hasText: "search-migration created" }).first().waitFor();
  await card(page, "Routes").getByRole("link", { name: /no_endpoint/ }).click();
  await card(page, "Live requests").locator(".badge", { hasText: "no_endpoint" }).first().waitFor();
  assert.match(await card(page, "Status codes").innerText(), /HTTP 200[^]*HTTP 503/);
  await inspect(page, "failing-service");
  await page.goto(`${url}list?window=86400`);
  assert.match(await card(page, "Services").innerText(), /search.*no_endpoint/s);
  await inspect(page, "failing-list");
}

await withPage(async (page) => {
  await aSplitHasAServiceNode(page);
  await theFirstPageNamesTheChange(page);
  await theListComesFirstOnAPhone(page);
  await filtersNarrowTheGraph(page);
  await anEdgeLeadsToTheFailingRequests(page);
});
