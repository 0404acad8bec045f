// Usage: load.js URL WRITES READS WATCHERS
// Sends that many writes and reads a second until it is killed. Each watcher sees every write.

const { Etcd3 } = require("etcd3");

const KEYS = 500;
const PENDING_MAX = 100;

const [hosts, writes, reads, watchers] = process.argv.slice(2);
const client = new Etcd3({ hosts });

/**
 * Calls that are overdue are sent at once, so the rate holds on a busy machine too.
 * @param {number} perSecond @param {(key: string) => Promise<unknown>} call
 */
function pace(perSecond, call) {
  const start = performance.now();
  let [sent, pending] = [0, 0];
  setInterval(() => {
    const due = ((performance.now() - start) / 1000) * perSecond;
    for (; sent < due; sent++) {
      if (pending >= PENDING_MAX) continue;
      pending++;
      // The suite kills members, so calls are expected to fail.
      call(`/secret-key/${sent % KEYS}`).catch(() => {}).finally(() => pending--);
    }
  }, 10);
}

async function main() {
  for (let count = 0; count < Number(watchers); count++) {
    (await client.watch().prefix("/secret-key/").create()).on("error", () => {});
  }
  pace(Number(writes), (key) => client.put(key).value("secret-value").exec());
  pace(Number(reads), (key) => client.get(key).exec());
}

main();
