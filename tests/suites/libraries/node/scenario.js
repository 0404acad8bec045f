// The npm package etcd3 works over gRPC with mutual TLS and a password.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { env } = require("node:process");
const { after, test } = require("node:test");
const { Etcd3, EtcdLockFailedError, EtcdPermissionDeniedError } = require("etcd3");

function connect(password) {
  return new Etcd3({
    // Node refuses an IP address as the TLS server name.
    hosts: `https://localhost:${env.SERVER_PORT}`,
    credentials: {
      rootCertificate: readFileSync(env.CA_FILE),
      certChain: readFileSync(env.CERT_FILE),
      privateKey: readFileSync(env.KEY_FILE),
    },
    auth: { username: "app", password },
  });
}

const client = connect(env.APP_PASSWORD);
after(() => client.close());

test("put and get", async () => {
  await client.put("/app/key").value("value");
  assert.equal(await client.get("/app/key").string(), "value");
});

test("transaction", async () => {
  const replaceFirst = (value) =>
    client.if("/app/swap", "Value", "==", "first").then(client.put("/app/swap").value(value)).commit();
  await client.put("/app/swap").value("first");
  assert.equal((await replaceFirst("second")).succeeded, true);
  assert.equal((await replaceFirst("third")).succeeded, false);
  assert.equal(await client.get("/app/swap").string(), "second");
});

test("watch", async () => {
  const watcher = await client.watch().key("/app/watched").create();
  const events = Promise.all([once(watcher, "put"), once(watcher, "delete")]);
  await client.put("/app/watched").value("seen");
  await client.delete().key("/app/watched");
  const [[put], [deleted]] = await events;
  assert.equal(put.value.toString(), "seen");
  assert.equal(deleted.key.toString(), "/app/watched");
  await watcher.cancel();
});

test("lease", async () => {
  const lease = client.lease(600, { autoKeepAlive: false });
  await lease.put("/app/leased").value("value");
  assert.equal((await lease.keepaliveOnce()).TTL, "600");
  assert.equal(await client.get("/app/leased").string(), "value");
  await lease.revoke();
  assert.equal(await client.get("/app/leased").string(), null);
});

test("lock", async () => {
  const acquire = () => client.lock("/locks/name").ttl(600).acquire();
  const first = await acquire();
  await assert.rejects(acquire(), EtcdLockFailedError);
  await first.release();
  await (await acquire()).release();
});

test("denied key", async () => {
  await assert.rejects(client.get("/secret").string(), EtcdPermissionDeniedError);
});

test("wrong password", async (t) => {
  const stranger = connect("wrong");
  t.after(() => stranger.close());
  await assert.rejects(stranger.get("/app/key").string(), /invalid user ID or password/);
});
