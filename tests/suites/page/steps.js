// The browser's half of tests/suites/page.sh. It reads one step a line, as a name and arguments
// that are separated by tabs, and answers "ok" once the page shows what the step expects.

const assert = require("node:assert/strict");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const { checkScripted } = require("./scripted.js");
const { LAPTOP, Tab, eventually } = require("./tab.js");

const HEALTHY = "This member is healthy.";
const SILENT = /^This member has not answered since \d\d:\d\d:\d\d\.$/;

/** @type {import("playwright-core").Browser} */
let browser;
/** @type {Tab} */
let tab;

/** Selects the role, the connection and the lag of a member. @param {number} row */
const cellsOf = (row) => `#members tbody tr:nth-child(${row}) td:nth-child(n+3)`;

/** The brightness of a colour of the body, from 0 to 255. @param {string} property */
async function brightness(property) {
  const colour = await tab.page.evaluate(
    (name) => document.defaultView.getComputedStyle(document.body)[name], property);
  return colour.match(/\d+/g).reduce((sum, channel) => sum + Number(channel) / 3, 0);
}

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
    await tab.says("healthy", HEALTHY);
    await tab.shows("#advice", "It is the only member of its cluster.");
    await tab.shows(".rate strong", "0|0|0");
    await tab.shows("#write .detail .empty", "No writes over gRPC in this period");
    await tab.shows("#capacity .bar:first-child small", /^\d+ KiB of 1 MiB$/);
    await tab.inspect("idle");
  },

  async full() {
    await tab.says("critical", /^Writes are refused, because the store has reached its quota/);
    await tab.shows("#advice code", "etcdctl alarm disarm");
    await tab.shows("#capacity .bar:first-child b", /^(Nearly full · 9\d|Full · 10\d)%$/);
    await tab.inspect("full");
  },

  async healthy(leader, ids) {
    await tab.says("healthy", HEALTHY);
    await tab.shows("#advice", `It follows ${leader}, which leads a cluster of 3 members.`);
    await tab.shows("#members td:first-child", "m1 this member|m2|m3");
    await tab.shows("#members td.id", ids);
    await tab.shows("#members tr:has(.leader) td:first-child", leader);
    await tab.shows("#members td:nth-child(4)", "Running|Connected|Connected");
    await tab.shows("#members td:last-child", /^((Up to date|\d+ entr(y|ies) behind)\|?){3}$/);
    await eventually(async () => assert.match(await tab.page.title(), /^Healthy · .m1. · Ringbolt$/));
  },

  async traffic(writes, reads, watchers) {
    for (const [kind, rate] of Object.entries({ write: writes, read: reads, watch: writes * watchers })) {
      await eventually(async () => {
        const [shown] = await tab.texts(`#${kind} .rate strong`);
        assert.ok(Math.abs(shown / rate - 1) < 0.15, `${kind}: ${shown} a second, not ${rate}`);
      });
    }
    await tab.shows("#watch .key:not(.high) b", watchers);
    await tab.shows("#write .key b, #read .key b", /^([\d.]+–\d+ [µm]?s\|?){4}$/);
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
    await tab.says("warning", "Another member is unreachable.");
    await tab.shows("#advice", /^This member still serves clients/);
    await tab.shows("#members tr:has(.leader) td:first-child", /^(m1 this member|m2)$/);
    await tab.shows(cellsOf(3), /^Follower\|Unreachable\|[\d,]+ entries behind$/);
    await tab.inspect("member-down");
  },

  async noQuorum() {
    await tab.says("critical", "This member cannot reach a quorum, so writes fail.");
    await tab.shows("#members td:nth-child(4)", "Running|Unreachable|Unreachable");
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
