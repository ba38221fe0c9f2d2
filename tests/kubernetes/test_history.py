"""Each rule of the history rejects a cluster that breaks it."""

import unittest

from history import Header, History, Row, Seen, Violation, check_hashes, value_of


class HistoryTest(unittest.TestCase):
    def setUp(self) -> None:
        self.history = History()
        self.key = self.write(revision=2)
        self.row = Row(value_of(self.key), 2)

    def write(self, revision: int, cluster_id: int = 1, now: float = 1, endpoint: str = "a") -> str:
        key = self.history.new_key()
        self.history.wrote(self.history.seen, key, Header(endpoint, cluster_id, revision), now)
        return key

    def check_contents(self, history: History, rows: dict[str, Row]) -> None:
        history.check_contents(history.acknowledged(), rows, Header("a", 1, 9))

    def test_write_without_response_may_exist_or_not(self) -> None:
        unknown = self.history.new_key()
        self.check_contents(self.history, {self.key: self.row})
        self.check_contents(self.history, {self.key: self.row, unknown: Row(value_of(unknown), 3)})

    def test_second_cluster_is_rejected(self) -> None:
        with self.assertRaisesRegex(Violation, "two clusters"):
            self.write(revision=3, cluster_id=2)

    def test_concurrent_writes_at_one_revision_are_rejected(self) -> None:
        with self.assertRaisesRegex(Violation, "revision used twice"):
            self.history.wrote(Seen(), self.history.new_key(), Header("b", 1, 2), 1)

    def test_write_at_a_revision_that_was_read_is_rejected(self) -> None:
        self.history.read(self.history.seen, self.row, Header("a", 1, 5))
        with self.assertRaisesRegex(Violation, "revision used twice"):
            self.write(revision=4)

    def test_stale_read_is_rejected(self) -> None:
        for row, revision in [(None, 2), (self.row, 1), (Row("other", 2), 2)]:
            with self.assertRaisesRegex(Violation, "stale read"):
                self.history.read(self.history.seen, row, Header("a", 1, revision))

    def test_lost_write_is_rejected(self) -> None:
        for rows in [{}, {self.key: Row(self.row.value, 3)}]:
            with self.assertRaisesRegex(Violation, "lost writes"):
                self.check_contents(self.history, rows)

    def test_write_after_the_restored_point_is_rejected(self) -> None:
        restored = self.history.fork()
        later = self.write(revision=3)
        self.assertNotEqual(restored.new_key(), later)
        with self.assertRaisesRegex(Violation, "unexpected keys"):
            self.check_contents(restored, {self.key: self.row, later: Row(value_of(later), 3)})

    def test_different_hashes_are_rejected(self) -> None:
        with self.assertRaisesRegex(Violation, "different hashes"):
            check_hashes({"a": 1, "b": 1, "c": 2})

    def test_pause_includes_the_time_after_the_last_write(self) -> None:
        self.write(revision=3, now=4, endpoint="b")
        self.assertEqual(self.history.longest_pause(0, 5), 3)
        self.assertEqual(self.history.longest_pause(0, 5, "a"), 4)


if __name__ == "__main__":
    unittest.main()
