// The status page in Chromium. The tests share the cluster that ./run has started, and run in order; the last one destroys it.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";

const MARKUP = "<img src=x onerror=alert(1)>";
const MARKUP_NAME = "<b>three";
const VALUE = "canary-value";
const ROOT = { username: "root", password: "root-secret" };

// The checks that a busy machine can trigger in a healthy cluster. Some of their findings stay for minutes.
const TIMING_CHECKS = ["slow-disk", "slow-link", "lagging-member", "frequent-elections"];

const { RETCD_URL, RETCD_PIDS, RETCD_ETCDCTL } = process.env;
const address = `${RETCD_URL}/retcd/ui/`;
const etcdctl = (...args) => execFileSync(RETCD_ETCDCTL, ["--endpoints", RETCD_URL, "--dial-timeout=60s", "--command-timeout=60s", ...args]);
const kill = (index) => process.kill(Number(RETCD_PIDS.split(",")[index]), "SIGKILL");

let browser;

before(async () => {
  etcdctl("put", `/${MARKUP}/key`, VALUE);
  etcdctl("put", `/${"long".repeat(50)}/key`, VALUE);
  etcdctl("user", "add", "root:root-secret");
  etcdctl("user", "add", "alice:alice-secret");
  etcdctl("auth", "enable");
  const executablePath = execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  // The browser's own services must not use the network.
  browser = await chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"] });
});

after(() => browser?.close());

/** Opens the page as root, and waits for its data. `problems` collects errors, dialogs and requests to other hosts. */
async function open(t, options = {}) {
  const context = await browser.newContext({ httpCredentials: ROOT, ...options });
  t.after(() => context.close());
  const page = await context.newPage();
  page.setDefaultTimeout(90_000);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("dialog", (dialog) => problems.push(dialog.message()));
  page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(address) || problems.push(request.url()));
  await page.goto(address);
  await page.locator("#space table").waitFor();
  return { page, problems };
}

/** Removes the findings of `TIMING_CHECKS` from the page's next updates, and reports them. */
async function hideTimingFindings(t, page) {
  await page.route(`${address}status.json`, async (route) => {
    const response = await route.fetch();
    const json = await response.json();
    const isTiming = (finding) => TIMING_CHECKS.includes(finding.check);
    for (const finding of json.diagnosis.findings.filter(isTiming)) t.diagnostic(`${finding.summary}: ${finding.evidence}`);
    json.diagnosis.findings = json.diagnosis.findings.filter((finding) => !isTiming(finding));
    await route.fulfill({ response, json });
  });
}

async function screenshot(page, name) {
  const folder = process.env.RETCD_SCREENSHOTS;
  if (folder) await page.screenshot({ path: join(folder, `${name}.png`), fullPage: true });
}

/** Returns the relative luminance of a colour such as `rgb(1, 2, 3)`. */
function luminance(colour) {
  const [red, green, blue] = colour.match(/[\d.]+/g).map((part) => ((part / 255 + 0.055) / 1.055) ** 2.4);
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

test("shows a healthy cluster, renders keys and names as text, and has no values", async (t) => {
  const { page, problems } = await open(t);
  await hideTimingFindings(t, page);
  await page.getByText("No problems found").waitFor();
  await page.locator("#backups").getByText("ago").first().waitFor();
  await page.locator("#members").getByText("Healthy").nth(2).waitFor();
  assert.equal(await page.locator("#members").getByText("Leader").count(), 1);
  assert.equal(await page.locator("#charts svg").count(), 4);
  assert.ok((await page.locator("#space").innerText()).includes(MARKUP));
  assert.ok((await page.locator("#members").innerText()).includes(MARKUP_NAME));
  assert.equal(await page.locator("img, b").count(), 0);
  const document = await (await page.request.get(`${address}status.json`)).text();
  assert.ok(document.includes("diagnosis") && !document.includes(VALUE) && !document.includes("-secret"));
  assert.deepEqual(problems, []);
  await screenshot(page, "light");
  await page.unrouteAll({ behavior: "wait" });
});

test("refuses everybody but root", async (t) => {
  for (const httpCredentials of [{ username: "alice", password: "alice-secret" }, { ...ROOT, password: "wrong" }, undefined]) {
    const context = await browser.newContext({ httpCredentials });
    t.after(() => context.close());
    assert.equal((await context.request.get(`${address}status.json`)).status(), 401);
  }
});

test("fits a phone in dark mode", async (t) => {
  const { page, problems } = await open(t, { colorScheme: "dark", viewport: { width: 360, height: 740 }, isMobile: true, deviceScaleFactor: 2 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  const { color, backgroundColor } = await page.evaluate(() => {
    const { color, backgroundColor } = getComputedStyle(document.body);
    return { color, backgroundColor };
  });
  assert.ok((luminance(color) + 0.05) / (luminance(backgroundColor) + 0.05) > 7, `${color} on ${backgroundColor}`);
  assert.deepEqual(problems, []);
  await screenshot(page, "phone");
});

test("works by keyboard", async (t) => {
  const { page } = await open(t, { viewport: { width: 400, height: 800 } });
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  assert.equal(await page.locator("#pause").getAttribute("aria-pressed"), "true");
  const reached = [];
  while (reached.length < 5 && reached.at(-1) !== "backups") {
    await page.keyboard.press("Tab");
    reached.push(await page.evaluate(() => document.activeElement.id));
  }
  assert.deepEqual(reached.filter(Boolean), ["members", "space", "clients", "backups"]);
  await page.locator("#members").press("ArrowRight");
  await page.waitForFunction(() => document.querySelector("#members").scrollLeft > 0);
});

test("opens without a quorum, and says when its own member is gone", async (t) => {
  kill(1);
  kill(2);
  const { page, problems } = await open(t);
  await page.locator("#findings article", { hasText: "no quorum" }).waitFor();
  await page.locator("#findings article", { hasText: /no quorum.*two is down/s }).waitFor();
  assert.equal(await page.locator("#findings article", { hasText: "is down" }).count(), 1);
  assert.match(await page.locator("#findings article").first().innerText(), /^Critical/);
  assert.match(await page.title(), /^\d problems? found/);
  assert.deepEqual(problems, []);
  await screenshot(page, "outage");
  kill(0);
  await page.getByRole("alert").getByText("out of date").waitFor();
  assert.equal(await page.title(), "No response · one · retcd");
});
