// Usage: load.js URL WRITES READS WATCHERS
// Sends that many writes and reads a second until it is killed. Each watcher sees every write.

const { Etcd3 } = require("etcd3");
const { pace } = require("./pace.js");

const [hosts, writes, reads, watchers] = process.argv.slice(2);
const client = new Etcd3({ hosts });

async function main() {
  for (let count = 0; count < Number(watchers); count++) {
    (await client.watch().prefix("/secret-key/").create()).on("error", () => {});
  }
  pace(Number(writes), (key) => client.put(key).value("secret-value").exec());
  pace(Number(reads), (key) => client.get(key).exec());
}

main();
