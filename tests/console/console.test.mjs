// The console in a real browser, over a real weft on loopback: what it shows, by keyboard too, in the dark and in the light.
//
// `make console` installs what it needs and runs it. WEFT: the binary. SHOTS: a folder for pictures, to be looked at.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";

// Installed outside the source tree.
const require = createRequire(join(process.env.MODULES, "package.json"));
const { chromium } = require("playwright-core");
const axe = require.resolve("axe-core/axe.min.js");

const SUBNET = "127.0.61";
const ADMIN = `http://${SUBNET}.31:7421`;
const SHOTS = process.env.SHOTS;
const state = mkdtempSync(join(tmpdir(), "weft-console-"));
let weft;
let key;
let browser;

before(async () => {
  weft = spawn(process.env.WEFT, ["up", "--state", state, "--subnet", SUBNET, "--no-replay"], { stdio: ["ignore", "pipe", "inherit"] });
  key = /admin key: (weft_up_\w+)/.exec(await serving(weft))[1];
  browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    args: ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });
  if (SHOTS) mkdirSync(SHOTS, { recursive: true });
});

after(async () => {
  await browser?.close();
  if (weft.exitCode === null) {
    const gone = new Promise((done) => weft.once("exit", done));
    weft.kill("SIGINT");
    await gone;
  }
  rmSync(state, { recursive: true });
});

// All that `weft up` says, once it serves.
function serving(child) {
  return new Promise((done, failed) => {
    let said = "";
    child.stdout.on("data", (data) => {
      said += data;
      if (said.includes("Ctrl-C stops everything")) done(said);
    });
    child.once("exit", (code) => failed(new Error(`weft up ended with ${code} before it served:\n${said}`)));
  });
}

// A page that fails the test with whatever the browser complains of.
async function open(options = {}) {
  const page = await browser.newPage({ viewport: { width: 1400, height: 1000 }, ...options });
  const complaints = [];
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(error.message));
  await page.goto(ADMIN);
  await page.locator("#live", { hasText: "live" }).waitFor();
  return { page, complaints };
}

// From now on it is told something else than what is.
async function tell(page, change) {
  await page.route("**/console/state", async (route) => {
    const state = await (await route.fetch()).json();
    change(state);
    await route.fulfill({ json: state });
  });
}

async function chat(question) {
  const system = "You answer briefly and name your source. ".repeat(60);
  const answer = await fetch(`http://${SUBNET}.31:8080/v1/chat/completions`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ model: "sim-8b", max_tokens: 4, stream: true, stream_options: { include_usage: true }, messages: [{ role: "system", content: system }, { role: "user", content: question }] }),
  });
  assert.equal(answer.status, 200);
  await answer.text();
  return answer.headers;
}

test("it shows members, nodes, engines and how full the tiers are", async () => {
  const { page, complaints } = await open();
  assert.equal(await page.locator("[data-member]").count(), 3);
  assert.equal(await page.locator("[data-leads=true]").count(), 1);
  assert.equal(await page.locator("[data-node]").count(), 2);
  assert.equal(await page.locator("[data-node] .endpoint").count(), 4);
  assert.match(await page.locator("[data-node] .tier").first().innerText(), /host[^]*of 1\.0 GiB/);
  assert.deepEqual(complaints, []);
  await page.close();
});

test("a request is there with its explanation, and what two prompts share", async () => {
  const { page, complaints } = await open();
  await chat("Who was first?");
  const request = (await chat("And who was second?")).get("x-weft-request-id");
  const row = page.locator("#decisions tr", { hasText: request.slice(0, 8) });
  await row.waitFor();
  assert.match(await row.innerText(), /answered[^]*sim-8b[^]*engine-\d/);
  const shared = page.locator("#prefixes summary").first();
  assert.match(await shared.innerText(), /[1-9][\d,]* tokens × 2/);

  // By keyboard alone: to the request, into its explanation, and out again.
  await row.locator("button").focus();
  await page.keyboard.press("Enter");
  const dialog = page.locator("dialog[open]");
  await dialog.waitFor();
  const says = await dialog.innerText();
  assert.ok(says.includes(request), says);
  assert.equal(await dialog.locator("tr.picked").count(), 1);
  assert.equal(await dialog.locator("tbody tr").count(), 4, "every engine was considered");
  if (SHOTS) await page.screenshot({ path: join(SHOTS, "decision.png") });
  // Once the second has come, the first has been shown.
  for (let answers = 0; answers < 2; answers++) await page.waitForResponse("**/console/state");
  await page.keyboard.press("Escape");
  await dialog.waitFor({ state: "hidden" });
  assert.equal(await page.evaluate(() => document.activeElement.textContent), request.slice(0, 8), "the keyboard is where it was");
  assert.deepEqual(complaints, []);
  await page.close();
});

test("what is saved has the reader's price, and threads lead to their requests", async () => {
  const { page, complaints } = await open();
  const worth = page.locator(".price b");
  assert.equal(await worth.innerText(), "–");
  await page.locator(".price input").fill("2.5");
  assert.match(await worth.innerText(), /^[\d,]+\.\d\d$/);
  await page.reload();
  await worth.waitFor();
  assert.match(await worth.innerText(), /^[\d,]+\.\d\d$/, "the price stays");
  await page.locator(".loom g").last().click({ force: true });
  await page.locator("dialog[open]").waitFor();
  assert.deepEqual(complaints, []);
  await page.close();
});

test("what is in use is held, and says so", async () => {
  const { page, complaints } = await open();
  const held = (section) => page.locator(`section[aria-labelledby=${section}][data-held^="paused while in use"]`);
  await page.locator(".price input").focus();
  await held("saves").waitFor();
  await page.locator("#router h3").selectText();
  await held("where").waitFor();
  await page.locator("footer").click();
  await held("saves").waitFor({ state: "detached" });
  await held("where").waitFor({ state: "detached" });
  assert.deepEqual(complaints, []);
  await page.close();
});

test("it says what is gone", async () => {
  const { page, complaints } = await open();
  await tell(page, ({ fabric }) => {
    fabric.follower.age_seconds = 37;
    fabric.members = fabric.members.map(({ addr, state, ...rest }) => (state === "leader" ? { addr, error: "no member answered" } : { addr, state, ...rest }));
    fabric.nodes = fabric.nodes.filter(({ id }) => id !== "node-2");
    fabric.nodes[0].tiers[0].bytes = null;
  });
  await page.locator("#live.lost", { hasText: "no metadata leader, index 37 s old" }).waitFor();
  assert.match(await page.locator(".card.gone").innerText(), /node-2: gone[^]*engine-\d[^]*engine-\d/);
  assert.match(await page.locator("[data-node] .tier").first().innerText(), /blocks, room for 1\.0 GiB/);
  const why = page.getByText("no member answered");
  assert.ok(!(await why.isVisible()));
  await page.getByText("does not answer").click();
  assert.ok(await why.isVisible());
  if (SHOTS) await page.screenshot({ path: join(SHOTS, "gone.png"), fullPage: true });
  assert.deepEqual(complaints, []);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.close();
});

test("an operator pauses an engine and resumes it, and nobody does without a key", async () => {
  const { page, complaints } = await open();
  const operate = page.locator("#operate");
  const engine = (await chat("Who holds this?")).get("x-weft-endpoint");
  assert.equal(await operate.locator("tbody button").count(), 0);
  const wrong = (await fetch(`${ADMIN}/endpoints/${engine}/pause`, { method: "POST" })).status;
  assert.equal(wrong, 401);
  await operate.getByLabel("admin key").fill(`weft_up_${"0".repeat(64)}`);
  await page.keyboard.press("Enter");
  await operate.getByRole("alert").filter({ hasText: "unknown admin key" }).waitFor();
  assert.match(complaints.pop(), /401/);

  await operate.getByLabel("admin key").fill(key);
  await page.keyboard.press("Enter");
  const pause = operate.getByRole("button", { name: `pause ${engine}` });
  await pause.focus();
  await page.keyboard.press("Enter");
  await page.locator(`.endpoint[data-endpoint=${engine}]`, { hasText: "paused" }).waitFor();
  if (SHOTS) await operate.screenshot({ path: join(SHOTS, "operate.png") });
  // The keyboard is where it was, though the page has been told anew.
  assert.equal(await page.evaluate(() => document.activeElement.getAttribute("aria-label")), `resume ${engine}`);
  // Where the prompt is cached, they would go otherwise.
  for (let number = 0; number < 4; number++) assert.notEqual((await chat(`Question ${number}`)).get("x-weft-endpoint"), engine);
  await page.keyboard.press("Enter");
  await operate.getByRole("button", { name: `pause ${engine}` }).waitFor();
  assert.deepEqual(complaints, []);

  const kept = await page.evaluate(() => JSON.stringify([{ ...localStorage }, { ...sessionStorage }, document.cookie, location.href]));
  assert.ok(!kept.includes(key), "the key is in memory alone");
  await page.reload();
  await operate.getByLabel("admin key").waitFor();
  await page.close();
});

test("a telephone shows all of it without scrolling sideways", async () => {
  const { page } = await open({ viewport: { width: 390, height: 840 } });
  await page.locator("#decisions tr").first().waitFor();
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  if (SHOTS) await page.screenshot({ path: join(SHOTS, "console-narrow.png"), fullPage: true });
  await page.close();
});

for (const colorScheme of ["light", "dark"]) {
  test(`it can be read by everybody, ${colorScheme}`, async () => {
    const { page, complaints } = await open({ colorScheme });
    // The policy lets the page load nothing of others; the checker comes in by the debugger.
    await page.evaluate((await import("node:fs")).readFileSync(axe, "utf8"));
    const check = async () => {
      const { violations } = await page.evaluate(() => window.axe.run());
      assert.deepEqual(violations.map(({ id, nodes }) => [id, nodes.map(({ target }) => target.join(" "))]), []);
    };
    await check();
    await page.getByLabel("admin key").fill(key);
    await page.keyboard.press("Enter");
    await page.getByRole("button", { name: "pause engine-1" }).waitFor();
    await check();
    if (SHOTS) await page.screenshot({ path: join(SHOTS, `console-${colorScheme}.png`), fullPage: true });
    assert.deepEqual(complaints, []);
    await page.close();
  });
}

test("the report names a client that changes its prefix, and its name stays text", async () => {
  const name = "<img/src=x/onerror=alert(1)>&model=`x`";
  const messages = [];
  for (let turn = 0; turn < 4; turn++) {
    // Long enough for some blocks to be in the sample for the curves.
    messages.push({ role: "user", content: `Step ${turn} of the work. `.repeat(600) });
    const answer = await fetch(`http://${SUBNET}.31:8080/v1/chat/completions`, {
      method: "POST",
      headers: { "content-type": "application/json", "user-agent": name },
      body: JSON.stringify({ model: "sim-8b", max_tokens: 4, messages: [{ role: "system", content: `It is 9:0${turn}.` }, ...messages] }),
    });
    messages.push((await answer.json()).choices[0].message);
  }
  for (const colorScheme of ["light", "dark"]) {
    const { page, complaints } = await open({ colorScheme });
    await page.locator("header").getByRole("link", { name: /report/i }).click();
    const broken = await page.locator("#breaks tbody").innerText();
    assert.ok(broken.includes(name), broken);
    assert.match(broken, /changes its system prompt\s+in message 1/);
    assert.match(await page.locator("#actions").innerText(), /Move what varies/);
    assert.equal(await page.locator("svg.curve").count(), 2);
    assert.equal(await page.locator("img").count(), 0);
    await page.evaluate((await import("node:fs")).readFileSync(axe, "utf8"));
    assert.deepEqual((await page.evaluate(() => window.axe.run())).violations.map(({ id }) => id), []);
    if (SHOTS) await page.screenshot({ path: join(SHOTS, `report-${colorScheme}.png`), fullPage: true });

    await page.locator("#by-application").getByRole("link", { name }).click();
    await page.locator("#who", { hasText: /^4 requests/ }).waitFor();
    await page.setViewportSize({ width: 390, height: 840 });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
    assert.deepEqual(complaints, []);
    await page.getByLabel("since").fill("yesterday");
    await page.keyboard.press("Enter");
    await page.locator("#verdict .bad", { hasText: "such as 30m" }).waitFor();
    await page.close();
  }
});

test("the theme is the reader's, and stays", async () => {
  const { page } = await open({ colorScheme: "light" });
  const back = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await back();
  await page.locator("#theme").click();
  const dark = await back();
  assert.notEqual(dark, light);
  await page.reload();
  assert.equal(await back(), dark);
  await page.close();
});

test("it says so when the router is gone, and keeps what it showed", async () => {
  const { page } = await open();
  await page.route("**/console/state", (route) => route.abort());
  await page.locator("#live.lost").waitFor();
  assert.match(await page.locator("#live").innerText(), /does not answer/);
  assert.equal(await page.locator("[data-member]").count(), 3);
  await page.close();
});

test("what cannot be done while the router is gone says so, until it is back", async () => {
  const { page } = await open();
  const request = (await chat("Who is there?")).get("x-weft-request-id");
  const operate = page.locator("#operate");
  await operate.getByLabel("admin key").fill(key);
  await page.keyboard.press("Enter");
  const pause = operate.getByRole("button", { name: "pause engine-3" });
  await pause.waitFor();
  const row = page.locator("#decisions button", { hasText: request.slice(0, 8) });
  await row.waitFor();
  await page.route("**/*", (route) => route.abort());
  await page.locator("#live.lost").waitFor();
  await row.click();
  await page.locator("dialog[open]", { hasText: "the router does not answer" }).waitFor();
  await page.keyboard.press("Escape");
  await pause.click();
  const says = operate.getByRole("alert").filter({ hasText: "engine-3 was not paused: the router does not answer" });
  await says.waitFor();
  await page.unroute("**/*");
  await says.waitFor({ state: "detached" });
  await page.close();
});

test("it is of this port only, and tells nothing secret", async () => {
  const page = await fetch(ADMIN);
  assert.match(page.headers.get("content-security-policy"), /default-src 'self'/);
  const text = await (await fetch(`${ADMIN}/console/state`)).text();
  for (const secret of ["salt", "You answer briefly", "Who was first"]) assert.ok(!text.includes(secret), secret);
  for (const method of ["POST", "PUT", "DELETE"]) {
    assert.equal((await fetch(`${ADMIN}/console/state`, { method })).status, 405);
  }
});
