"""The library etcd3 works over gRPC with mutual TLS and a password."""

import os
import unittest

import etcd3
import grpc

PATIENCE_S = 60


def connect(password):
    return etcd3.client(
        host="127.0.0.1",
        port=int(os.environ["SERVER_PORT"]),
        ca_cert=os.environ["CA_FILE"],
        cert_cert=os.environ["CERT_FILE"],
        cert_key=os.environ["KEY_FILE"],
        user="app",
        password=password,
        timeout=PATIENCE_S,
    )


class Scenario(unittest.TestCase):
    def setUp(self):
        self.client = connect(os.environ["APP_PASSWORD"])
        self.addCleanup(self.client.close)

    def test_put_and_get(self):
        revision = self.client.put("/app/key", "value").header.revision
        value, metadata = self.client.get("/app/key")
        self.assertEqual((value, metadata.mod_revision), (b"value", revision))

    def test_transaction(self):
        self.client.put("/app/swap", "first")
        self.assertTrue(self.client.replace("/app/swap", "first", "second"))
        self.assertFalse(self.client.replace("/app/swap", "first", "third"))
        self.assertEqual(self.client.get("/app/swap")[0], b"second")

    def test_watch(self):
        events, cancel = self.client.watch("/app/watched")
        self.addCleanup(cancel)
        self.client.put("/app/watched", "seen")
        self.assertEqual(next(events).value, b"seen")
        self.client.delete("/app/watched")
        self.assertIsInstance(next(events), etcd3.events.DeleteEvent)

    def test_lease(self):
        lease = self.client.lease(600)
        self.client.put("/app/leased", "value", lease=lease)
        self.assertEqual([response.TTL for response in lease.refresh()], [600])
        self.assertEqual(list(lease.keys), [b"/app/leased"])
        lease.revoke()
        self.assertIsNone(self.client.get("/app/leased")[0])

    def test_lock(self):
        first, second = self.client.lock("name", ttl=600), self.client.lock("name", ttl=600)
        self.assertTrue(first.acquire())
        self.assertFalse(second.acquire(timeout=0))
        self.assertTrue(first.release())
        self.assertTrue(second.acquire())
        self.assertTrue(second.release())

    def test_denied_key(self):
        with self.assertRaises(grpc.RpcError) as caught:
            self.client.get("/secret")
        self.assertEqual(caught.exception.code(), grpc.StatusCode.PERMISSION_DENIED)

    def test_wrong_password(self):
        with self.assertRaisesRegex(grpc.RpcError, "invalid user ID or password"):
            connect("wrong")


if __name__ == "__main__":
    unittest.main()
