// The browser's half of tests/suites/page.sh. It reads one step a line, as a name and arguments
// that are separated by tabs, and answers "ok" once the page shows what the step expects.

const assert = require("node:assert/strict");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const { pace } = require("./pace.js");
const { checkScripted } = require("./scripted.js");
const { LAPTOP, Tab, eventually } = require("./tab.js");

const HEALTHY = /^Healthy: all 3 voters run, and \S.* leads\.$/;
const LATENCIES = /^([\d.]+–\d+ [µm]?s\|?){2}$/;
const SILENT = /^This member has not answered since \d\d:\d\d:\d\d\.$/;

/** @type {import("playwright-core").Browser} */
let browser;
/** @type {Tab} */
let tab;

/** Selects the role, the state and the lag of a member. @param {number} row */
const cellsOf = (row) => `#members tbody tr:nth-child(${row}) td:nth-child(n+3)`;

/** The brightness of a colour of the body, from 0 to 255. @param {string} property */
async function brightness(property) {
  const colour = await tab.page.evaluate(
    (name) => document.defaultView.getComputedStyle(document.body)[name], property);
  return colour.match(/\d+/g).reduce((sum, channel) => sum + Number(channel) / 3, 0);
}

/** @param {string} kind @param {number} rate */
const showsRate = (kind, rate) => eventually(async () => {
  const [shown] = await tab.texts(`#${kind} .rate strong`);
  assert.ok(Math.abs(shown / rate - 1) < 0.15, `${kind}: ${shown} a second, not ${rate}`);
});

/** @type {Record<string, (...words: string[]) => Promise<void>>} */
const STEPS = {
  async open(url) {
    await tab?.page.close();
    tab = await Tab.open(browser, url);
  },

  async starting() {
    await tab.says("waiting", "This member is starting.");
    await tab.inspect("starting");
  },

  async idle() {
    await tab.says("healthy", "Healthy: the only member serves.");
    await tab.shows("#advice", "");
    await tab.shows(".rate strong", "0|0|0");
    await tab.shows("#write .detail .empty", "No writes in this period");
    await tab.shows("#capacity .bar:first-child small", /^\d+ KiB of 1 MiB$/);
    await tab.inspect("idle");
  },

  /** Puts through the JSON gateway at this rate, for as long as the page takes to show it. */
  async gateway(url, perSecond) {
    const put = () => fetch(`${url}/v3/kv/put`, { method: "POST", body: '{"key": "aw=="}' });
    const timer = pace(Number(perSecond), put);
    await showsRate("write", perSecond);
    await tab.shows("#write .key b", LATENCIES);
    if (process.env.PICTURES) await sleep(20_000);
    await tab.inspect("gateway");
    clearInterval(timer);
  },

  async keyspaceFull() {
    await tab.says("critical", /^Degraded/);
    await tab.shows("#advice b", "The keyspace events has a problem on m4: it has the alarm NOSPACE.");
    await tab.inspect("keyspace-full");
  },

  async full(revision) {
    await tab.says("critical", "Degraded: the cluster has a quorum, but writes fail.");
    await tab.shows("#advice code", `etcdctl compaction --physical ${revision}|etcdctl alarm disarm`);
    await tab.shows("#capacity [data-state] b", /^Full · \d+%$/);
    await tab.inspect("full");
  },

  async compacted() {
    await tab.shows("[data-state=critical] #advice code", "etcdctl alarm disarm");
    await tab.shows("#capacity [data-state]", "");
    await tab.inspect("compacted");
  },

  disarmed: () => tab.says("healthy", /^Healthy/),

  async healthy(leader, ids) {
    await tab.says("healthy", `Healthy: all 3 voters run, and ${leader} leads.`);
    await tab.shows("#members td:first-child", "m1 this member|m2|m3");
    await tab.shows("#members td.id", ids);
    await tab.shows("#members td:nth-child(3)", "Follower|Follower|Leader");
    await tab.shows("#members tr:has(.leader) td:first-child", leader);
    await tab.shows("#members td:nth-child(4)", "Running|Running|Running");
    await tab.shows("#members td:last-child", /^((Up to date|\d+ entr(y|ies) behind)\|?){3}$/);
    await eventually(async () => assert.match(await tab.page.title(), /^Healthy · .m1. · Ringbolt$/));
  },

  async traffic(writes, reads, watchers) {
    for (const [kind, rate] of Object.entries({ write: writes, read: reads, watch: writes * watchers })) {
      await showsRate(kind, rate);
    }
    await tab.shows("#watch .key:not(.high) b", watchers);
    await tab.shows("#write .key b", LATENCIES);
    await tab.shows("#read .key b", LATENCIES);
    await tab.shows("#write .bar.main span", /^(Queue|WAL|Replication|Apply|Send)$/);
    if (process.env.PICTURES) await sleep(60_000); // to fill the plots
    await tab.inspect("healthy");
    const { y, height } = await tab.page.locator("main").boundingBox();
    assert.ok(y + height <= LAPTOP.height, `the page ends at ${y + height} px, below a laptop's screen`);
  },

  async schemes() {
    await tab.page.emulateMedia({ colorScheme: "dark" });
    assert.ok((await brightness("backgroundColor")) < 50 && (await brightness("color")) > 200);
    await tab.page.emulateMedia({ colorScheme: "light" });
    assert.ok((await brightness("backgroundColor")) > 200 && (await brightness("color")) < 50);
  },

  async leaderKilled() {
    await tab.says("warning", "Degraded: the cluster serves with 2 of its 3 voters.");
    await tab.shows("#advice p:first-child", "One more failure may stop it.");
    await tab.shows("#advice b", "m3 is down or cut off, and is not heard by m1.");
    await tab.shows("#members tr:has(.leader) td:first-child", /^(m1 this member|m2)$/);
    await tab.shows(cellsOf(3), /^Voter\|Unreachable\|[\d,]+ entries behind$/);
    await tab.inspect("member-down");
  },

  async noQuorum() {
    await tab.says("critical", "No quorum: reads and writes fail at m1.");
    await tab.shows("#advice", /m2 is down.*m3 is down.*Start each missing member/);
    await tab.shows("#members td:nth-child(4)", "No leader|Unreachable|Unreachable");
    await tab.shows("#members-note", "No leader is known");
    await tab.shows("#members .leader", "");
    if (process.env.PICTURES) await sleep(10_000);
    await tab.inspect("no-quorum");
  },

  async silent(cause) {
    await tab.says("silent", SILENT);
    await tab.shows("#advice", new RegExp(cause));
    await tab.shows(".stale .rate strong", "–|–|–");
    await tab.shows("#members td:nth-child(4)", "–|–|–");
    assert.match(await tab.page.title(), /^No answer/);
    await tab.inspect("silent");
  },

  async returned(name) {
    await tab.says("healthy", HEALTHY);
    await tab.shows(".stale", "");
    await tab.shows(".rate strong", /^([\d.,]+\|?){3}$/);
    await tab.shows("#members tbody tr:first-child td:first-child", name);
    assert.equal(await tab.page.locator("img").count(), 0);
    await tab.inspect("hostile-name");
  },

  scripted: (url) => checkScripted(browser, url),
};

async function main() {
  browser = await chromium.launch({ executablePath: process.argv[2] });
  try {
    for await (const line of createInterface({ input: process.stdin })) {
      const [name, ...words] = line.split("\t");
      await STEPS[name](...words);
      console.log("ok");
    }
  } finally {
    await browser.close();
  }
}

main();
