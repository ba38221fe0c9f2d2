"""The history of a cluster's clients, and the rules that it must follow. This module does no I/O.

Every attempt to write uses a new key, so a key has one possible value and one revision. An attempt without a response may take
effect at any later time, or never. Each response is checked against what the clients had seen before its request was sent.
"""

import dataclasses
import itertools
import threading
from collections.abc import Mapping


class Violation(Exception):
    """The cluster broke a guarantee. Waiting or retrying cannot undo that."""


@dataclasses.dataclass(frozen=True)
class Header:
    """The header of a response, and the name of the endpoint that sent it."""

    endpoint: str
    cluster_id: int
    revision: int


@dataclasses.dataclass(frozen=True)
class Row:
    value: str
    revision: int


@dataclasses.dataclass(frozen=True)
class Seen:
    """The state that a linearizable request must reflect."""

    revision: int = 0
    # The acknowledged write with the highest revision.
    key: str | None = None


def value_of(key: str) -> str:
    return f"value of {key}"


class History:
    """Checks responses as they arrive. All clients of a cluster share one history."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sent: set[str] = set()
        self._acknowledged: dict[str, int] = {}
        self._revisions: set[int] = set()
        self._write_times: list[tuple[float, str]] = []
        self._first: Header | None = None
        self._key_numbers = itertools.count()
        self.seen = Seen()
        self.reads = 0

    def new_key(self) -> str:
        with self._lock:
            key = f"key/{next(self._key_numbers):08}"
            self._sent.add(key)
            return key

    def acknowledged(self) -> dict[str, int]:
        """Returns the revision of each acknowledged key."""
        with self._lock:
            return dict(self._acknowledged)

    def wrote(self, before: Seen, key: str, header: Header, now: float) -> None:
        with self._lock:
            self._check_cluster(header)
            if header.revision <= before.revision or header.revision in self._revisions:
                raise Violation(f"revision used twice: {key} was written with {header}, after {before}")
            self._acknowledged[key] = header.revision
            self._revisions.add(header.revision)
            self._write_times.append((now, header.endpoint))
            is_newest = self.seen.key is None or header.revision > self._acknowledged[self.seen.key]
            self.seen = Seen(max(self.seen.revision, header.revision), key if is_newest else self.seen.key)

    def read(self, before: Seen, row: Row | None, header: Header) -> None:
        """Checks a linearizable read of `before.key`."""
        with self._lock:
            self._check_cluster(header)
            expected = Row(value_of(before.key), self._acknowledged[before.key]) if before.key else None
            if header.revision < before.revision or row != expected:
                raise Violation(f"stale read: {row} with {header}, after {before}")
            self.seen = Seen(max(self.seen.revision, header.revision), self.seen.key)
            self.reads += 1

    def check_contents(self, acknowledged: Mapping[str, int], rows: Mapping[str, Row], header: Header) -> None:
        """Checks a linearizable read of all keys, which was sent after the given writes were acknowledged."""
        with self._lock:
            self._check_cluster(header)
            lost = [key for key, revision in acknowledged.items() if rows.get(key) != Row(value_of(key), revision)]
            if lost:
                raise Violation(f"lost writes: {header.endpoint} lacks {len(lost)} acknowledged keys, such as {lost[0]}")
            extra = [key for key, row in rows.items() if key not in self._sent or row.value != value_of(key)]
            if extra:
                raise Violation(f"unexpected keys: {header.endpoint} has {len(extra)}, such as {extra[0]}")

    def longest_pause(self, start: float, end: float, endpoint: str | None = None) -> float:
        """Returns the longest time without an acknowledged write, at one endpoint or at all of them."""
        with self._lock:
            times = [time for time, at in self._write_times if start < time < end and endpoint in (None, at)]
        return max(later - earlier for earlier, later in itertools.pairwise([start, *sorted(times), end]))

    def fork(self) -> History:
        """Returns the history of a new cluster that is restored to the present state. Later writes must not be in that cluster."""
        fork = History()
        with self._lock:
            fork._sent, fork._acknowledged, fork.seen = set(self._sent), dict(self._acknowledged), self.seen
            fork._key_numbers = self._key_numbers
        return fork

    def _check_cluster(self, header: Header) -> None:
        self._first = self._first or header
        if header.cluster_id != self._first.cluster_id:
            raise Violation(f"two clusters: {self._first} and {header}")


def check_hashes(hashes: Mapping[str, int]) -> None:
    """Checks the members' hashes of one revision."""
    if len(set(hashes.values())) != 1:
        raise Violation(f"different hashes: {hashes}")
