"""python-etcd, a library for the v2 API, which members serve up to 3.5."""

import os
import threading
import unittest

import etcd

MEMBER = os.environ.get("ETCD_V2_MEMBER")


def client():
    host, port = MEMBER.split(":")
    return etcd.Client(host=host, port=int(port), read_timeout=20)


@unittest.skipUnless(MEMBER, "these members have no v2 API")
class V2(unittest.TestCase):
    def setUp(self):
        self.client = client()

    def test_keys_are_written_and_read(self):
        written = self.client.write("/python/a", "1")
        self.assertTrue(written.newKey)
        self.assertEqual(self.client.read("/python/a", quorum=True).value, "1")
        self.client.test_and_set("/python/a", "2", "1")
        with self.assertRaises(etcd.EtcdCompareFailed):
            self.client.test_and_set("/python/a", "3", "1")
        self.client.write("/python/b/c", "x", ttl=100)
        found = {node.key: node.value for node in self.client.read("/python", recursive=True).leaves}
        self.assertEqual(found, {"/python/a": "2", "/python/b/c": "x"})
        self.assertIn(self.client.read("/python/b/c").ttl, range(80, 101))
        self.client.delete("/python", recursive=True)
        with self.assertRaises(etcd.EtcdKeyNotFound):
            self.client.read("/python/a")

    def test_watch_gets_the_next_change(self):
        index = self.client.write("/watched", "1").modifiedIndex
        timer = threading.Timer(0.1, lambda: client().write("/watched", "2"))
        timer.start()
        self.assertEqual(self.client.watch("/watched", index=index + 1, timeout=20).value, "2")
        timer.join()

    def test_lock_is_held_by_one_client(self):
        first, second = etcd.Lock(self.client, "python"), etcd.Lock(client(), "python")
        self.assertTrue(first.acquire(blocking=True, lock_ttl=60))
        self.assertFalse(second.acquire(blocking=False, lock_ttl=60))
        first.release()
        self.assertTrue(second.acquire(blocking=True, lock_ttl=60))
        second.release()

    def test_cluster_is_shown(self):
        self.assertEqual(len(self.client.members), 1)
        self.assertIn("leaderInfo", self.client.stats)
        self.assertTrue(self.client.machines)


if __name__ == "__main__":
    unittest.main()
