// An incident, in which the dashboard must stay truthful. The gateway `edge` calls `web`, which
// calls `greeter` and the split Service `api`.
// Argument: JSON with the URLs `dashboard` and `site`, the command `deny`, and the process IDs of
// the `gateway` and of the `controllers` by name.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";

import { card, eventually, inspect, screenshot, smallestLabel, withPage } from "./browser.js";

const { dashboard, site, deny, gateway, controllers } = JSON.parse(process.argv[2]);

const firstProblem = (page) => page.locator('ul[data-key="problems"] > li').first();
const tile = (page, label) => page.locator(".tile", { hasText: label }).locator(".value");
const pageOf = (kind, name) => `${dashboard}resource?ns=shop&kind=${kind}&name=${name}`;

/** Loads a page until `check` passes, which is faster than its own refreshes. */
const loadUntil = (page, path, check) => eventually(() => page.goto(dashboard + path).then(check));

async function labelsAreReadable(page) {
  await page.setViewportSize({ width: 1280, height: 720 });
  await loadUntil(page, "graph", async () => assert.equal(await page.locator(".node").count(), 6));
  assert.ok((await smallestLabel(page)) >= 10, `${await smallestLabel(page)} pixels`);
  assert.ok(await page.getByText("Some nodes are out of view").isHidden());
  await inspect(page, "incident-healthy");
}

async function aFilterChangesNoFigure(page) {
  await loadUntil(page, "graph?find=api-v2", async () => {
    const share = parseFloat(await page.locator('.link[data-to="Workload/shop/api-v2"] .label').textContent());
    assert.ok(share < 30, `${share} %`);
  });
  assert.deepEqual(await page.locator(".node .name").allTextContents(), ["svc/api", "api-v2", "web"]);
}

async function namesAreFoundAsPrinted(page) {
  await page.goto(`${dashboard}list?q=svc/api`);
  assert.equal(await card(page, "Services").getByRole("link", { name: "shop/api", exact: true }).count(), 1);
  await page.goto(`${dashboard}graph?find=svc/api`);
  assert.equal(await page.locator('.node[data-node="Service/shop/api"]').count(), 1);
}

async function escapeClosesTheMenu(page) {
  await page.locator(".menu summary").click();
  await page.keyboard.press("Escape");
  assert.equal(await page.locator(".menu[open]").count(), 0);
}

async function aDenialComesFirstButNotWhilePaused(page) {
  await page.goto(`${dashboard}graph`);
  await page.getByText("Nothing is failing").selectText();
  execFileSync(deny[0], deny.slice(1));
  await page.getByText(/is from [\d:]{8}.*paused while text is selected/).waitFor();
  await screenshot(page, "incident-paused");
  // A selection that a refresh does not replace pauses nothing.
  await page.getByRole("heading", { name: "Traffic" }).selectText();
  await page.locator("#stale").waitFor({ state: "hidden" });

  await loadUntil(page, "graph", async () => {
    const [denial, failure] = await page.locator('ul[data-key="problems"] > li').allInnerTexts();
    assert.match(denial, /web → shop\/greeter[^]*Denied by shop\/no-web[^]*AuthorizationPolicy shop\/no-web created/);
    assert.match(failure, /edge-maille → shop\/web[^]*HTTP 502/);
    assert.doesNotMatch(failure, /Began after/);
  });
  assert.equal(await page.locator('.node.denied[data-node="Workload/shop/greeter"]').count(), 1);
  await inspect(page, "incident-denial");
}

async function aFilterSaysWhatItHides(page) {
  for (const find of ["api", "nothing"]) {
    await page.goto(`${dashboard}graph?find=${find}`);
    assert.match(await card(page, "Needs attention").innerText(), /The filter hides 2 problems/);
    assert.notEqual(await tile(page, "Success").innerText(), "100.00%");
  }
  await inspect(page, "incident-filtered");
  await page.goto(`${dashboard}list?q=api`);
  assert.match(await page.innerText("#live"), /The search hides 2 problems/);
}

async function oneRequestIsOneRow(page) {
  await page.goto(`${pageOf("Service", "web")}&path=/private&tap=on`);
  const tap = card(page, "Live requests");
  const rows = (path) => tap.locator("tbody tr", { hasText: `GET ${path}` });
  const send = (path) => fetch(site + path, { headers: { ["x".repeat(250)]: "long" } });
  // Once a row has both, both ends are tapped.
  await eventually(async () => {
    await send("/private/first");
    assert.match((await rows("/private/first").allTextContents()).join("\n"), /route.*policy/);
  });
  await send("/private/one");
  await rows("/private/one").waitFor();
  await send("/private/last");
  await rows("/private/last").waitFor();
  await rows("/private/one").locator("summary").click();
  assert.match(await rows("/private/one").innerText(), /route\s+shop\/site[^]*policy\s+shop\/no-private/);
  assert.ok(await tap.locator(".scroll").evaluate((it) => it.scrollWidth <= it.clientWidth), "a header is too wide");
  await inspect(page, "incident-tap");

  await page.goto(dashboard + (await rows("/private/one").getByText("Explain this request").getAttribute("href")));
  assert.match(await card(page, "Explanation").innerText(), /Gateway shop\/edge[^]*AuthorizationPolicy shop\/no-private/);
}

async function aTapKeepsItsFilter(page) {
  await page.goto(pageOf("Workload", "web"));
  const tap = card(page, "Live requests");
  await tap.getByLabel("Status").fill("418");
  await tap.getByRole("button", { name: "Start" }).click();
  await tap.getByText("Watching").waitFor();
  await tap.getByLabel("Status").fill("5xx, denied");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "5m", exact: true }).click();
  await page.waitForURL(/window=300/);
  assert.equal(await tap.getByLabel("Status").inputValue(), "5xx, denied");
  for (const result of ["502", "denied"]) await tap.locator(".badge", { hasText: result }).first().waitFor();
  assert.equal(await tap.locator(".badge.healthy").count(), 0);
  await tap.getByRole("button", { name: "Stop" }).click();
  await tap.getByText("Stopped.").waitFor();
}

async function sixTapsLeaveRoomForAPage(page) {
  const tabs = [];
  while (tabs.length < 6) {
    tabs.push(await page.context().newPage());
    await tabs.at(-1).goto(`${pageOf("Workload", "greeter")}&tap=on`);
  }
  for (const tab of tabs) await tab.locator("#tap tbody tr").first().waitFor();
  assert.equal((await page.goto(`${dashboard}graph`)).status(), 200);
  for (const tab of tabs) await tab.close();
}

async function anOutageDoesNotDisplaceItsCause(page) {
  const allFail = /Service web: all recent calls to port 80 have failed/;
  await loadUntil(page, "resource?ns=shop&kind=Service&name=web", async () => assert.match(await page.innerText("#live"), allFail));
  await page.goto(`${dashboard}graph`);
  assert.match(await firstProblem(page).innerText(), /Denied by shop\/no-web/);
}

async function aDeadGatewayIsAnOutage(page) {
  await loadUntil(page, "graph", async () => assert.match(await firstProblem(page).innerText(), /Gateway shop\/edge: /));
  assert.equal(await page.locator('.node.failing[data-node="Workload/shop/edge-maille"]').count(), 1);
  await inspect(page, "incident-outage");
  for (const url of [`${dashboard}list`, pageOf("Workload", "edge-maille")]) {
    await page.goto(url);
    assert.match(await page.locator("#live .note.failing").first().innerText(), /Gateway (shop\/)?edge: /);
  }
  assert.equal(await tile(page, "Success").and(page.locator(".failing > *")).count(), 1);
}

/** Kills the leader that the page names, and returns its name. */
async function killLeader(page) {
  const leader = await tile(page, "Leader").innerText();
  process.kill(controllers[leader], "SIGKILL");
  delete controllers[leader];
  return leader;
}

/** Checks that the tile and the table name the same leader, and returns the table's rows. */
async function members(page) {
  const [named, rows] = await page.evaluate(() => [
    document.querySelector(".tile .value").textContent,
    [...document.querySelectorAll('[aria-label="Controllers"] tbody tr')].map((row) => [...row.cells].map((it) => it.textContent)),
  ]);
  const all = rows.map(([name, role, state, , , lag]) => ({ name: name.split(" ").at(-1), role, state, lag }));
  assert.equal(named, all.find((it) => it.role === "leader")?.name ?? "none");
  return all;
}

async function theLossOfControllersShowsAtOnce(page) {
  await page.goto(`${dashboard}control-plane`);
  const first = await killLeader(page);
  await page.reload();
  const dead = (await members(page)).find((it) => it.name === first);
  assert.deepEqual(dead, { name: first, role: "voter", state: "unreachable", lag: "-" });

  await loadUntil(page, "control-plane", async () => assert.notEqual(await tile(page, "Leader").innerText(), "none"));
  await killLeader(page);
  // Less than the timeout of a request that needs a quorum.
  await page.reload({ timeout: 12_000 });
  assert.match(await page.innerText("#live"), /have no quorum/);
  assert.equal((await members(page)).filter((it) => it.state === "unreachable").length, 2);
  assert.equal(await tile(page, "Leader").innerText(), "none");
  assert.equal(await card(page, "Peered meshes").count(), 0);
  await inspect(page, "incident-no-quorum");
}

async function oldFiguresAreDimmed(page) {
  await page.goto(pageOf("Service", "api"));
  await page.mouse.wheel(0, 600);
  process.kill(Object.values(controllers)[0], "SIGKILL");
  const notice = page.getByText(/This data is from [\d:]{8}/);
  await notice.waitFor();
  assert.ok((await notice.boundingBox()).y >= 0 && (await page.evaluate(() => scrollY)) > 200);
  assert.match(await page.locator("#live").evaluate((it) => getComputedStyle(it).filter), /grayscale/);
  await screenshot(page, "incident-stale");
}

await withPage(async (page) => {
  await labelsAreReadable(page);
  await aFilterChangesNoFigure(page);
  await namesAreFoundAsPrinted(page);
  await escapeClosesTheMenu(page);
  await aDenialComesFirstButNotWhilePaused(page);
  await aFilterSaysWhatItHides(page);
  await oneRequestIsOneRow(page);
  await aTapKeepsItsFilter(page);
  await anOutageDoesNotDisplaceItsCause(page);
  // The outage is noticed during the next step.
  process.kill(gateway, "SIGKILL");
  await sixTapsLeaveRoomForAPage(page);
  await aDeadGatewayIsAnOutage(page);
  await theLossOfControllersShowsAtOnce(page);
  await oldFiguresAreDimmed(page);
});
