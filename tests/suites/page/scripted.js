// Checks exact figures and rare states. The test controls the page's clock, and answers its polls
// with the metrics of a real member in which it has changed some values.

const assert = require("node:assert/strict");
const { Tab, eventually } = require("./tab.js");

const STAGE = "ringbolt_request_stage_duration_seconds";
const REQUESTS = "ringbolt_requests_total";
const WAITING = "etcd_debugging_mvcc_slow_watcher_total";
const REVISION = "etcd_debugging_mvcc_current_revision";

class Script {
  /** The value of each series. @type {Map<string, number>} */
  series = new Map();
  /** The line with the verdict, which follows the metrics. */
  verdict = "";
  /** Replaces the metrics. @type {{status: number, body: string} | undefined} */
  response;

  /** The page is served below a prefix, as by a reverse proxy. */
  static async open(/** @type {import("playwright-core").Browser} */ browser, /** @type {string} */ url) {
    const script = new Script();
    let text = "";
    await eventually(async () => {
      text = await (await fetch(`${url}/metrics?verdict`)).text();
      assert.match(text, /"heading":"Healthy/);
    });
    script.verdict = text.slice(text.lastIndexOf("# VERDICT"));
    for (const line of text.split("\n")) {
      const [, name, value] = /^(\w.*) (\S+)$/s.exec(line) ?? [];
      if (name) script.series.set(name, /^ringbolt_request/.test(name) ? 0 : Number(value));
    }
    script.series.set(WAITING, 0);
    script.tab = await Tab.open(browser, `${url}/behind/proxy/ui/`, async (page) => {
      await page.clock.install({ time: 0 });
      await page.clock.pauseAt(3_600_000);
      await page.route("**/ui/", async (route) => route.fulfill({ response: await route.fetch({ url: `${url}/ui/` }) }));
      await page.route(/\/metrics\?verdict$/, (route) => route.fulfill(script.response ?? { body: script.text() }));
    });
    await script.tab.says("healthy", /^Healthy/);
    return script;
  }

  text() {
    return [...this.series].map(([name, value]) => `${name} ${value}\n`).join("") + this.verdict;
  }

  /** @param {string} name @param {number} amount */
  add(name, amount) {
    this.series.set(name, this.series.get(name) + amount);
  }

  /** Counts writes whose time is three quarters WAL and one quarter replication. */
  addWrites(/** @type {number} */ count, /** @type {number} */ seconds) {
    for (const name of this.series.keys()) {
      const bound = /_bucket\{kind="write",le="(.*)",stage="total"\}$/.exec(name)?.[1];
      if (bound === "+Inf" || Number(bound) >= seconds) this.add(name, count);
    }
    this.add(`${REQUESTS}{kind="write",result="succeeded"}`, count);
    this.add(`${STAGE}_count{kind="write",stage="total"}`, count);
    this.add(`${STAGE}_sum{kind="write",stage="wal"}`, 0.75 * count * seconds);
    this.add(`${STAGE}_sum{kind="write",stage="replication"}`, 0.25 * count * seconds);
  }

  /** Lets time pass, and waits until the page has shown the poll that follows. */
  async poll(ms = 1000) {
    this.add(REVISION, 1);
    await this.tab.page.clock.fastForward(ms);
    await this.tab.shows("#facts li:nth-child(2) b", this.series.get(REVISION).toLocaleString("en"));
  }

  /** The number of points in each unbroken part of the plot of the write rate. */
  async runs() {
    const path = await this.tab.page.getAttribute("#write .rates path:not(.area)", "d");
    return path.split("M").slice(1).map((run) => run.split("L")[1].trim().split(" ").length);
  }
}

/** @param {Script} script */
async function checkFigures(script) {
  const { tab } = script;
  script.series.set("etcd_debugging_mvcc_watcher_total", 10);
  script.series.set(WAITING, 4);
  script.addWrites(980, 0.0015);
  script.addWrites(20, 0.0265);
  script.add(`${REQUESTS}{kind="write",result="failed"}`, 9);
  await script.poll(2000);
  await tab.shows(".rate b", "4.5/s fail|");
  await tab.shows("#write .rate strong", "500");
  await tab.shows("#write .key b", "1–2 ms|16–33 ms");
  await tab.shows("#write .bar b", "< 1 µs|1.5 ms|500 µs|< 1 µs|< 1 µs");
  await tab.shows("#write .bar.main span", "WAL");
  await tab.shows("#write .rates text", "0|300/s|600/s|");
  await tab.shows("#read .key b", "–|–");
  await tab.shows("#watch .bar b", "10|0");

  // The earlier writes have left the window, and these are beyond the last bucket.
  script.addWrites(3, 20);
  await script.poll(6000);
  await tab.shows("#write .rate strong", "0.5");
  await tab.shows("#write .key b", "> 17 s|> 17 s");
  await tab.shows("#watch .bar b", "6|4"); // They have been waiting throughout the window.
  await script.poll(6000);
  await tab.shows("#write .rate strong, #write .key b", "0|–|–");
}

/** A restart, a counter that falls and a paused tab each leave a gap. @param {Script} script */
async function checkGaps(script) {
  for (const [change, ms] of [
    [() => script.add("process_start_time_seconds", 100), 1000],
    [() => script.addWrites(-3, 20), 1000],
    [() => script.addWrites(5000, 0.001), 60_000],
  ]) {
    change();
    await script.poll(ms);
    await script.tab.shows("#write .rate strong", "–");
    script.addWrites(7, 0.001);
    await script.poll();
    await script.tab.shows("#write .rate strong", "7");
  }
  assert.deepEqual(await script.runs(), [3, 1, 1, 1]);
  // Only the last point is less than five minutes old.
  await script.poll(290_000);
  assert.deepEqual(await script.runs(), [1]);
}

/** The page shows whatever the server has judged, and all of it as text. @param {Script} script */
async function checkVerdict(script) {
  const { tab, series } = script;
  const name = `<img src=x>${"W".repeat(50)}`;
  const verdict = {
    level: "warning",
    title: "Odd",
    heading: "Odd: a state of the future.",
    details: "",
    causes: [{ cause: `${name} is odd.`, next_step: "" }, { cause: "So is m2.", next_step: "Run `this`." }],
    members: [{ id: "abc", name, role: "learner", state: "not started", level: "warning" }],
    capacity: { disk: { state: "Nearly full", level: "warning" } },
  };
  script.verdict = `# VERDICT ${JSON.stringify(verdict)}\n`;
  series.set('ringbolt_fullness_ratio{resource="disk"}', 0.999);
  await script.poll();
  await tab.says("warning", verdict.heading);
  await tab.shows("#advice :is(b, code)", `${name} is odd.|So is m2.|this`);
  await tab.shows("#capacity [data-state=warning] b", "Nearly full · 99%");
  await tab.shows("#members td", `${name}|abc|Learner|Not started|–`);
  await tab.inspect("many-problems");
}

/** The answer of a proxy is neither a start nor a healthy member. @param {Script} script */
async function checkProxyErrors(script) {
  script.verdict = ""; // as if the proxy had dropped the query
  for (const [status, body] of [[200, script.text()], [503, "<h1>Down</h1>"], [200, "<h1>Log in</h1>"]]) {
    script.response = { status, body };
    await script.tab.page.clock.fastForward(1000);
    await script.tab.shows("[data-state=silent] #advice", new RegExp(`HTTP status ${status} `));
  }
  await script.tab.inspect("proxy-error");
}

/** @param {import("playwright-core").Browser} browser @param {string} url */
async function checkScripted(browser, url) {
  const script = await Script.open(browser, url);
  for (const check of [checkFigures, checkGaps, checkVerdict, checkProxyErrors]) {
    await check(script);
  }
  await script.tab.page.close();
}

module.exports = { checkScripted };
