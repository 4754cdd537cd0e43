// Checks the console and the master's page in Chromium. Usage: node checks.js URL CHECK [ARGUMENT...]

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const { source: axeSource } = require("axe-core");
const { chromium } = require("playwright-core");

const [url, check, ...parameters] = process.argv.slice(2);
// Script errors, violations of the content security policy, dialogs and foreign requests.
const incidents = [];

async function open(browser, options) {
  const page = await browser.newPage(options);
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => incidents.push(error.message));
  page.on("console", (line) => line.type() === "error" && incidents.push(line.text()));
  page.on("dialog", (dialog) => incidents.push("a dialog") && dialog.dismiss());
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(url).origin || request.method() !== "GET") incidents.push(request.url());
  });
  await page.goto(url);
  return page;
}

// Checks accessibility and overflow at both widths, in both colour schemes.
async function audit(page, state) {
  await page.evaluate(axeSource);
  for (const width of [390, 1360]) {
    for (const colorScheme of ["light", "dark"]) {
      const name = `${state.replace(/\W+/g, "-")}-${width}-${colorScheme}`;
      await page.setViewportSize({ width, height: 800 });
      await page.emulateMedia({ colorScheme });
      const folder = process.env.DFS_SCREENSHOTS;
      if (folder) await page.screenshot({ path: `${folder}/${name}.png`, fullPage: true, caret: "initial" });
      const violations = await page.evaluate(async () => {
        const results = await axe.run({ preload: false, resultTypes: ["violations"] });
        return results.violations.map(({ help, nodes }) => `${help}: ${nodes[0].html}`);
      });
      assert.deepEqual(violations, [], name);
      const overflowing = await page.$$eval("html, .card, td, th", (all) =>
        all.filter((one) => one.scrollWidth > one.clientWidth + 1).map((one) => one.outerHTML.slice(0, 200)),
      );
      assert.deepEqual(overflowing, [], name);
    }
  }
}

// The page shows `verdict` and its plots, with and without JavaScript.
async function looks(browser, state, verdict) {
  for (const javaScriptEnabled of [false, true]) {
    const page = await open(browser, { javaScriptEnabled });
    assert.match(await page.textContent("h1"), new RegExp(verdict));
    assert.equal(await page.locator(".plot svg").count(), 3);
    assert.equal(await page.isVisible("#pause"), javaScriptEnabled);
    assert.equal(await page.isVisible("noscript a"), !javaScriptEnabled);
    if (javaScriptEnabled) await audit(page, state);
    await page.getByRole("navigation").getByRole("link", { name: "Machines" }).click();
    await page.getByRole("table").first().waitFor();
    if (javaScriptEnabled) await audit(page, `${state}-machines`);
    await page.close();
  }
}

// The keyboard reaches every control, a refresh preserves its state, and a frozen master is reported.
async function live(browser, masterPid, lastMinionPid) {
  const page = await open(browser);
  for (const control of [/Overview/, /Machines/, /Space/, /Volumes/, /Activity/, /History/, /Events/, /Pause/]) {
    await page.keyboard.press("Tab");
    assert.match(await page.textContent(":focus-visible"), control);
  }
  await page.getByText(/more alarms/).press("Enter");
  process.kill(Number(lastMinionPid), "SIGKILL");
  await page.getByText("on host-50 is dead.").waitFor();
  assert.ok(await page.isVisible("details[open] > summary:focus"));

  await page.press("#pause", "Space");
  assert.equal(await page.textContent(":focus"), "Resume");
  await assert.rejects(page.waitForRequest(/refresh/, { timeout: 4000 }));
  await page.keyboard.press("Space");

  const warning = page.getByRole("alert").filter({ hasText: "does not answer" });
  process.kill(Number(masterPid), "SIGSTOP");
  await warning.waitFor();
  assert.equal(await page.title(), "dfs: no answer");
  await audit(page, "no-answer");
  process.kill(Number(masterPid), "SIGCONT");
  await warning.waitFor({ state: "hidden" });
}

// Each view comes to show its answers by its own refreshes. A click opens a tile, and another copies a command.
async function answers(browser, file) {
  const page = await open(browser, { permissions: ["clipboard-read", "clipboard-write"] });
  for (const [view, patterns] of JSON.parse(fs.readFileSync(file))) {
    await page.goto(url + view);
    for (const pattern of patterns) {
      const shows = (pattern) => new RegExp(pattern).test(document.querySelector("main").innerText);
      await page.waitForFunction(shows, pattern, { polling: 200 }).catch(async () => assert.fail(`${pattern} in ${await page.innerText("main")}`));
    }
    await audit(page, `console-${view}`);
  }
  await page.goto(`${url}space`);
  await page.locator(".treemap a", { hasText: "videos" }).click();
  await page.getByRole("link", { name: "holiday" }).waitFor();
  assert.equal(page.url(), `${url}space?path=/videos`);
  await page.getByRole("link", { name: "History" }).click();
  await page.getByRole("textbox").fill("home/ann/");
  await page.keyboard.press("Enter");
  await page.getByRole("row", { name: /thesis/ }).getByRole("button").click();
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /^dfs undo .*\/home\/ann\/thesis$/);
}

// A new row leaves the focus on the button of its own row, and a paused page on a phone shows its time.
async function focus(browser, second) {
  const page = await open(browser, { permissions: ["clipboard-read", "clipboard-write"], viewport: { width: 390, height: 800 } });
  await page.goto(`${url}history`);
  await page.getByRole("row", { name: /first/ }).getByRole("button").focus();
  execFileSync("rm", ["-r", second]);
  await page.getByRole("row", { name: /second/ }).waitFor();
  await page.keyboard.press("Enter");
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /^dfs undo .*\/first$/);
  await page.click("#pause");
  assert.ok(await page.isVisible("#taken"));
}

async function main() {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM,
    // The browser's own services must not reach the network either.
    args: ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  });
  try {
    await { looks, live, answers, focus }[check](browser, ...parameters);
    assert.deepEqual(incidents, []);
  } finally {
    await browser.close();
  }
}

main();
