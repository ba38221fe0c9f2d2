"""Clients that write and read through the Service and at each member, and record their responses in a history.

They use the JSON gateway, and connect by IP address, so that their lookups do not fill the DNS cache that the members use.
"""

import base64
import dataclasses
import http.client
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable
from typing import Any

from history import Header, History, Row, Violation, value_of
from kube import Json, NotYet

SERVICE = "Service"

# The time between two writes of a client. The Service's interval is the resolution of the measured pauses.
SERVICE_INTERVAL_S = 0.2
MEMBER_INTERVAL_S = 1.0

# The timeout doubles after each timeout, so that a client leaves a dead pod quickly, but also works on an overloaded machine.
TIMEOUT_MIN_S = 1.0
TIMEOUT_MAX_S = 8.0

# The Service picks a pod for each connection, so its client reconnects after this many writes.
WRITES_PER_CONNECTION = 10

UNAUTHENTICATED = 16


class RequestFailed(NotYet):
    """A request got an error or no response. If it was a write, it may still take effect."""


@dataclasses.dataclass(frozen=True)
class Credentials:
    tls: ssl.SSLContext
    server_name: str
    password: str


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def decode(text: str) -> str:
    return base64.b64decode(text).decode()


class Connection:
    """Connects and authenticates at the first request, and again when needed. It does not retry after other errors."""

    def __init__(self, endpoint: str, address: str, credentials: Credentials | None, timeout_s: float = 30) -> None:
        self.endpoint = endpoint
        self.timeout_s = timeout_s
        self._credentials = credentials
        self._http = http.client.HTTPConnection(address, 2379)
        self._token: str | None = None

    def close(self) -> None:
        self._http.close()

    def call(self, path: str, **request: Any) -> Json:
        if self._credentials and not self._token:
            self._authenticate(self._credentials)
        response = self.post(path, request, self._token)
        if self._credentials and response.get("code") == UNAUTHENTICATED:
            # A member forgets its tokens when it restarts.
            self._authenticate(self._credentials)
            response = self.post(path, request, self._token)
        return self._successful(response)

    def range(self, key: str, end: str = "") -> tuple[dict[str, Row], Header]:
        response = self.call("kv/range", key=encode(key), range_end=encode(end))
        rows = {decode(kv["key"]): Row(decode(kv["value"]), int(kv["mod_revision"])) for kv in response.get("kvs", [])}
        return rows, self._header(response)

    def put(self, key: str, value: str) -> Header:
        return self._header(self.call("kv/put", key=encode(key), value=encode(value)))

    def post(self, path: str, request: Json, token: str | None) -> Json:
        """Returns the response, also if it is an error."""
        try:
            if not self._http.sock:
                self._connect()
            self._http.sock.settimeout(self.timeout_s)
            self._http.request("POST", f"/v3/{path}", json.dumps(request).encode(), {"Authorization": token} if token else {})
            response: Json = json.load(self._http.getresponse())
            return response
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            self.close()
            raise RequestFailed(f"{self.endpoint}: {error!r}") from error

    def _connect(self) -> None:
        self._http.sock = socket.create_connection((self._http.host, self._http.port), self.timeout_s)
        self._http.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._credentials:
            self._http.sock = self._credentials.tls.wrap_socket(self._http.sock, server_hostname=self._credentials.server_name)

    def _authenticate(self, credentials: Credentials) -> None:
        request = {"name": "root", "password": credentials.password}
        self._token = self._successful(self.post("auth/authenticate", request, None))["token"]

    def _successful(self, response: Json) -> Json:
        if "header" not in response:
            self.close()
            raise RequestFailed(f"{self.endpoint}: {response.get('message', response)}")
        return response

    def _header(self, response: Json) -> Header:
        return Header(self.endpoint, int(response["header"]["cluster_id"]), int(response["header"]["revision"]))


def read_and_write(connection: Connection, history: History) -> None:
    """Reads the newest acknowledged key of any client, and writes a new key."""
    before = history.seen
    key = before.key or "absent"
    rows, header = connection.range(key)
    history.read(before, rows.get(key), header)
    before, key = history.seen, history.new_key()
    history.wrote(before, key, connection.put(key, value_of(key)), time.monotonic())


class Workload:
    """Runs a thread for each endpoint that `endpoints` returns, as a map from IP addresses to names."""

    def __init__(self, history: History, credentials: Credentials | None, endpoints: Callable[[], dict[str, str]]) -> None:
        self._history = history
        self._credentials = credentials
        self._endpoints = endpoints
        self._current: dict[str, str] = {}
        self._stopped = threading.Event()
        self._failure: Exception | None = None
        # The failed attempts through the Service, with their times.
        self.errors: list[tuple[float, str]] = []
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)
        self._supervisor.start()

    def check(self) -> None:
        """Raises the first violation that a client has found."""
        if self._failure:
            raise self._failure

    def stop(self) -> None:
        self._stopped.set()
        self._supervisor.join()

    def _supervise(self) -> None:
        clients: dict[str, threading.Thread] = {}
        try:
            while not self._stopped.wait(1):
                self._current = self._endpoints()
                for address, endpoint in self._current.items():
                    if address not in clients or not clients[address].is_alive():
                        clients[address] = threading.Thread(target=self._run_client, args=(endpoint, address), daemon=True)
                        clients[address].start()
        except Exception as error:
            self._failure = self._failure or error
        for client in clients.values():
            client.join()

    def _run_client(self, endpoint: str, address: str) -> None:
        connection = Connection(endpoint, address, self._credentials, TIMEOUT_MIN_S)
        interval_s = SERVICE_INTERVAL_S if endpoint == SERVICE else MEMBER_INTERVAL_S
        attempts = 0
        try:
            while address in self._current and not self._stopped.wait(interval_s):
                self._attempt(connection)
                attempts += 1
                if endpoint == SERVICE and attempts % WRITES_PER_CONNECTION == 0:
                    connection.close()
        except Exception as error:
            self._failure = self._failure or error
        connection.close()

    def _attempt(self, connection: Connection) -> None:
        try:
            read_and_write(connection, self._history)
            connection.timeout_s = TIMEOUT_MIN_S
        except RequestFailed as error:
            if isinstance(error.__cause__, TimeoutError):
                connection.timeout_s = min(2 * connection.timeout_s, TIMEOUT_MAX_S)
            if connection.endpoint == SERVICE:
                self.errors.append((time.monotonic(), str(error)))
                if "not supported for learner" in str(error):
                    raise Violation(f"a learner is behind the Service: {error}") from error
