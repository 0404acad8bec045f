// A browser tab with the status page, and the checks that apply to it in every state.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");

const PATIENCE_MS = 1000 * Number(process.env.PATIENCE ?? 60);
const LAPTOP = { width: 1200, height: 760 };
const PHONE = { width: 375, height: 740 };

/** Repeats a check until it passes. @param {() => Promise<unknown>} check */
async function eventually(check) {
  const deadline = performance.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > deadline) throw error;
      await sleep(40);
    }
  }
}

class Tab {
  /** Console errors, exceptions and unexpected requests. @type {string[]} */
  faults = [];

  /**
   * @param {import("playwright-core").Browser} browser @param {string} url
   * @param {(page: import("playwright-core").Page) => Promise<unknown>} [prepare]
   */
  static async open(browser, url, prepare) {
    const page = await browser.newPage({ viewport: LAPTOP, locale: "en-GB" });
    const tab = Object.assign(new Tab(), { page });
    const metrics = url.replace(/ui\/?$/, "metrics?verdict");
    page.setDefaultTimeout(PATIENCE_MS);
    page.on("pageerror", (error) => tab.faults.push(String(error.stack)));
    // Chromium logs each violation of the content security policy, but also each failed poll.
    page.on("console", (message) => {
      if (message.location().url !== metrics) tab.faults.push(message.text());
    });
    page.on("request", (request) => {
      const line = `${request.method()} ${request.url()}`;
      if (![`GET ${url}`, `GET ${metrics}`].includes(line)) tab.faults.push(line);
    });
    await prepare?.(page);
    await page.goto(url);
    return tab;
  }

  /** The texts of the matching elements, without the marks that isolate names. @param {string} selector */
  async texts(selector) {
    const texts = await this.page.locator(selector).allTextContents();
    return texts.map((text) => text.replace(/[\u2068\u2069]/g, ""));
  }

  /** Waits until these texts, joined by "|", match. @param {string} selector @param {string | RegExp} expected */
  shows(selector, expected) {
    return eventually(async () => {
      const found = (await this.texts(selector)).join("|");
      if (typeof expected === "string") assert.equal(found, expected);
      else assert.match(found, expected);
    });
  }

  /** @param {string} state @param {string | RegExp} verdict */
  async says(state, verdict) {
    await this.shows(`[data-state=${state}] h1`, verdict);
  }

  /** Checks both widths and both colour schemes, and saves them to $PICTURES. @param {string} name */
  async inspect(name) {
    const { page } = this;
    for (const [size, viewport] of Object.entries({ phone: PHONE, laptop: LAPTOP })) {
      await page.setViewportSize(viewport);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.equal(width, viewport.width, `${name} overflows on a ${size}`);
      for (const colorScheme of process.env.PICTURES ? ["dark", "light"] : []) {
        await page.emulateMedia({ colorScheme });
        const path = `${process.env.PICTURES}/${name}-${size}-${colorScheme}.png`;
        await page.screenshot({ path, fullPage: true });
      }
    }
    assert.doesNotMatch(await page.innerText("body"), /NaN|undefined|Infinity|secret-/);
    assert.deepEqual(this.faults, []);
  }
}

module.exports = { LAPTOP, Tab, eventually };
