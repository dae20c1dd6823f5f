// A user's way through the dashboard of a small mesh with real traffic.
// Arguments: the URLs of an administrator's dashboard, and of that of a viewer of `shop`.
import assert from "node:assert/strict";

import { card, inspect, refreshed, withPage } from "./browser.js";

const [admin, viewer] = process.argv.slice(2);
const HIDDEN_NAMES = /bank|teller|vault/;

const positions = (page) =>
  page.locator(".node").evaluateAll((nodes) => nodes.map((node) => node.getAttribute("transform")));

async function graphHoldsStill(page) {
  await page.goto(admin);
  await page.locator(".link.denied .label").waitFor();
  await page.locator('.node[data-node="Workload/bank/vault"]').waitFor();
  await page.locator('.node.failing[data-node="Workload/shop/api"]').waitFor();
  await inspect(page, "small-graph");
  await page.keyboard.press("+");
  const before = [await positions(page), await page.getAttribute("#graph", "viewBox")];
  await refreshed(page);
  assert.deepEqual([await positions(page), await page.getAttribute("#graph", "viewBox")], before);
  assert.notEqual(before[1], await page.getAttribute("#graph", "data-fit"));
  await page.keyboard.press("0");
}

async function clicksLeadToAFailingRequest(page) {
  await page.locator('.node[data-node="Workload/shop/api"]').click();
  await card(page, "Routes").getByRole("row", { name: /checkout/ }).getByRole("link", { name: /HTTP 500/ }).click();
  await card(page, "Live requests").locator("summary", { hasText: "/checkout" }).first().click();
  const text = await card(page, "Live requests").locator("tr:has(details[open])").innerText();
  assert.match(text, /web[^]*api[^]*GET \/checkout\?card=\*[^]*authorization\s+hidden[^]*500/);
  assert.doesNotMatch(await page.content(), /s3cret/);
  assert.match(await card(page, "Authorization").innerText(), /intruder\s+api\s+\d+\s+denied\s+shop\/no-admin/);
  assert.match(await card(page, "Policies").innerText(), /no-admin/);
  await page.locator(".chart").first().waitFor();
  await inspect(page, "small-workload");
}

async function markupInARequestStaysText(page) {
  const tap = card(page, "Live requests");
  await tap.getByRole("button", { name: "Stop" }).click();
  await tap.getByLabel("Status").fill("");
  await tap.getByLabel("Path prefix").fill("/x");
  await tap.getByRole("button", { name: "Start" }).click();
  await tap.locator("summary", { hasText: "/x%3Cscript%3Ealert(1)" }).first().click();
  const headers = await tap.locator("details[open]").innerText();
  assert.ok(headers.includes("<script>alert(2)</script><img src=x onerror=alert(3)>\\u{9b}2J"), headers);
  assert.equal(await page.locator("main script, main img").count(), 0);
}

async function searchThemeAndUrl(page) {
  await page.goto(`${admin}graph?window=300`);
  await page.keyboard.press("/");
  await page.keyboard.type("api");
  await page.keyboard.press("Enter");
  await card(page, "Services").getByRole("link", { name: "api" }).waitFor();
  assert.doesNotMatch(await page.innerText("#live"), /vault/);
  await page.getByRole("button", { name: "Switch theme" }).click();
  await card(page, "Services").getByRole("link", { name: "api" }).press("Enter");
  await page.waitForURL(/resource\?kind=Service&name=api&ns=shop&window=300/);
  assert.equal(await page.getAttribute("html", "data-theme"), "dark");
  await inspect(page, "small-service-dark");
  for (const name of ["graph", "list", "control-plane"]) {
    await page.goto(admin + name);
    await inspect(page, `small-${name}-dark`);
  }
  assert.match(await card(page, "Controllers").innerText(), /leader/);
}

async function emptyAndErrorStates(page) {
  await page.goto(`${admin}graph?ns=nowhere`);
  await page.getByText("No meshed workloads here").waitFor();
  await inspect(page, "empty");
  assert.equal((await page.goto(`${admin}resource?kind=Service&ns=shop&name=nothing`)).status(), 404);
  await inspect(page, "error");
  assert.equal((await page.goto(new URL("/graph", admin).href)).status(), 403);
}

async function aViewerSeesNoOtherNamespace(page) {
  for (const path of ["graph", "list", "control-plane", "resource?kind=Workload&ns=shop&name=web"]) {
    assert.equal((await page.goto(viewer + path)).status(), 200, path);
    assert.doesNotMatch(await page.content(), HIDDEN_NAMES, path);
  }
  assert.match(await card(page, "Calls to").innerText(), /other namespaces/);
  await page.getByRole("button", { name: "Start" }).click();
  await page.getByText("requires editor").waitFor();
  assert.equal((await page.goto(`${viewer}resource?kind=Workload&ns=bank&name=vault`)).status(), 403);
}

await withPage(async (page) => {
  await graphHoldsStill(page);
  await clicksLeadToAFailingRequest(page);
  await markupInARequestStaysText(page);
  await searchThemeAndUrl(page);
  await emptyAndErrorStates(page);
  await aViewerSeesNoOtherNamespace(page);
});
