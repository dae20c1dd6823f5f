// A user logs in at a gateway, and then oauth2-proxy stops.
// Arguments: the site's URL, and the process ID of oauth2-proxy.
import assert from "node:assert/strict";

import { withPage } from "./browser.js";

const [site, pid] = process.argv.slice(2);
const target = "/orders/a%20b?page=2&sort=date";

await withPage(async (page) => {
  await page.setExtraHTTPHeaders({ "x-auth-request-email": "root@shop.test" });
  await page.goto(site + target);
  await page.getByLabel("User").fill("ann");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.waitForURL(site + target);

  const seen = await (await page.reload()).json();
  assert.equal(seen.path, target);
  const emails = seen.headers.filter(([name]) => name === "x-auth-request-email");
  assert.deepEqual(emails, [["x-auth-request-email", "ann@shop.test"]]);

  process.kill(Number(pid), "SIGKILL");
  const response = await page.reload();
  assert.equal(response.status(), 503);
  assert.equal(await response.text(), "Service Unavailable\n");
});
