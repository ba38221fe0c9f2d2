"""Gives a page the machines that it starts from."""

import copy
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from . import Failure, cluster, pages
from .certificates import Certificates
from .network import Host, Network
from .pages import MACHINES, MEMBERS
from .reader import Reader


class Setups:
    """Follows the production page once. Each production cluster starts from a copy of the disks that it leaves."""

    def __init__(self, host: Host, has_sudo: bool = False) -> None:
        self._has_sudo = has_sudo
        self._host = host
        self._disks = host.directory / "production"
        self._certificates = Certificates()
        self._lock = threading.Lock()
        self._has_tried = False
        self._failure: Failure | None = None

    @contextmanager
    def boot(self, setup: str, names: list[str] = MACHINES) -> Iterator[tuple[Network, Reader]]:
        if setup == "production":
            self.build_production()
            with self._host.boot(names, self._disks) as network:
                cluster.wait_until_without_problems(network)
                yield network, Reader(network, copy.deepcopy(self._certificates), self._has_sudo)
        else:
            with self._host.boot(["admin"] if setup == "single" else names) as network:
                reader = Reader(network, Certificates())
                reader.set_up(setup)
                yield network, reader

    def build_production(self) -> None:
        """Later callers wait for the first, and get its result."""
        with self._lock:
            if not self._has_tried:
                self._has_tried = True
                try:
                    self._follow_and_save()
                except Failure as failure:
                    self._failure = failure
        if self._failure:
            raise self._failure

    def _follow_and_save(self) -> None:
        with self._host.boot(["admin", *MEMBERS]) as network:
            Reader(network, self._certificates, self._has_sudo).follow(pages.load(pages.PRODUCTION))
            network.save(self._disks)
