// Two EventSources in Chromium: node events.js VICTIM OTHER, each a host:port. One reads through a balancer that prefers
// VICTIM, and one straight from it. tests/e2e/http_records/interop.rs kills VICTIM and restarts it, as this script reports
// its progress, and at last sends the partitions' end offsets.
const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { once } = require("node:events");
const net = require("node:net");
const readline = require("node:readline");
const { chromium } = require("playwright-core");

const [victim, other] = process.argv.slice(2);

function forward(client, [address, ...rest]) {
  const [host, port] = address.split(":");
  const server = net.connect(port, host);
  const retry = () => (rest.length ? forward(client, rest) : client.destroy());
  server.once("error", retry).once("connect", () => {
    server.off("error", retry).on("error", () => client.destroy());
    client.pipe(server).pipe(client);
  });
}

async function listen(browser, address) {
  const page = await browser.newPage();
  page.setDefaultTimeout(120000);
  await page.goto(`http://${address}/healthz`);
  await page.evaluate(() => {
    Object.assign(window, { offsets: [[], [], [], [], [], []], connections: 0, sinceOpen: 0 });
    const source = new EventSource("/topics/live/records");
    source.onopen = () => Object.assign(window, { connections: window.connections + 1, sinceOpen: 0 });
    source.onmessage = (event) => {
      for (const record of JSON.parse(event.data)) window.offsets[record.partition].push(record.offset);
      window.sinceOpen += 1;
    };
  });
  await page.waitForFunction(() => window.connections > 0);
  return page;
}

async function main(browser) {
  const balancer = net.createServer((client) => forward(client.on("error", Boolean), [victim, other]));
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  const pages = [await listen(browser, `127.0.0.1:${balancer.address().port}`), await listen(browser, victim)];
  const ends = once(readline.createInterface({ input: process.stdin }), "line");
  const receives = (page, least) => page.waitForFunction((least) => window.connections >= least && window.sinceOpen > 20, least);
  console.log("open");
  for (const page of pages) await receives(page, 1);
  console.log("receiving");
  await receives(pages[0], 2);
  console.log("resumed elsewhere");
  await receives(pages[1], 2);
  console.log("resumed after the restart");
  const expected = JSON.parse((await ends)[0]).map((end) => [...Array(end).keys()]);
  for (const page of pages) {
    await page.waitForFunction((count) => window.offsets.flat().length >= count, expected.flat().length);
    assert.deepEqual(await page.evaluate(() => window.offsets), expected);
  }
  console.log("complete");
}

chromium
  .launch({ executablePath: execSync("which chromium").toString().trim(), args: ["--disable-gpu"] })
  .then(async (browser) => {
    await main(browser).catch((error) => console.error(error));
    await browser.close();
    process.exit();
  });
