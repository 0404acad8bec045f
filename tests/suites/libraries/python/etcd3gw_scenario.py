"""The library etcd3gw works through the JSON gateway with mutual TLS and a password."""

import json
import os
import unittest

import etcd3gw
from etcd3gw.exceptions import Etcd3Exception

PATIENCE_S = 60


class Scenario(unittest.TestCase):
    def setUp(self):
        self.client = etcd3gw.client(
            host="127.0.0.1",
            port=int(os.environ["SERVER_PORT"]),
            protocol="https",
            ca_cert=os.environ["CA_FILE"],
            cert_cert=os.environ["CERT_FILE"],
            cert_key=os.environ["KEY_FILE"],
            timeout=PATIENCE_S,
        )
        self.addCleanup(self.client.session.close)
        # Otherwise REQUESTS_CA_BUNDLE would override the CA.
        self.client.session.trust_env = False
        token = self.authenticate(os.environ["APP_PASSWORD"])
        self.client.session.headers["Authorization"] = token

    def authenticate(self, password):
        """The library has no call of its own for this."""
        url = self.client.get_url("/auth/authenticate")
        return self.client.post(url, json={"name": "app", "password": password})["token"]

    def test_put_and_get(self):
        self.client.put("/app/key", "value")
        self.assertEqual(self.client.get("/app/key"), [b"value"])

    def test_transaction(self):
        self.client.put("/app/swap", "first")
        self.assertTrue(self.client.replace("/app/swap", "first", "second"))
        self.assertFalse(self.client.replace("/app/swap", "first", "third"))
        self.assertEqual(self.client.get("/app/swap"), [b"second"])

    def test_watch(self):
        events, cancel = self.client.watch("/app/watched")
        self.addCleanup(cancel)
        self.client.put("/app/watched", "seen")
        self.assertEqual(next(events)["kv"]["value"], b"seen")
        self.client.delete("/app/watched")
        self.assertEqual(next(events)["type"], "DELETE")

    def test_lease(self):
        lease = self.client.lease(600)
        self.client.put("/app/leased", "value", lease=lease)
        self.assertEqual(lease.refresh(), 600)
        self.assertEqual(lease.keys(), [b"/app/leased"])
        lease.revoke()
        self.assertEqual(self.client.get("/app/leased"), [])

    def test_lock(self):
        first, second = self.client.lock("name", ttl=600), self.client.lock("name", ttl=600)
        self.assertTrue(first.acquire())
        self.assertFalse(second.acquire())
        self.assertTrue(first.release())
        self.assertTrue(second.acquire())
        self.assertTrue(second.release())

    def test_denied_key(self):
        with self.assertRaises(Etcd3Exception) as caught:
            self.client.get("/secret")
        self.assertEqual(
            json.loads(caught.exception.detail_text),
            {"code": 7, "message": "etcdserver: permission denied"},
        )

    def test_wrong_password(self):
        with self.assertRaises(Etcd3Exception) as caught:
            self.authenticate("wrong")
        self.assertIn("invalid user ID or password", caught.exception.detail_text)


if __name__ == "__main__":
    unittest.main()
