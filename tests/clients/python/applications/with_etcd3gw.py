"""The application of the table that uses etcd3gw. The library hides the end of a watch, and responses without events."""

from collections.abc import Iterator

import common
import etcd3gw
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.types import Event


def log_in(client: Etcd3Client) -> None:
    """The library has no login, so its users put a token into the session. Nothing renews the token."""
    try:
        response = client.post(client.get_url("/auth/authenticate"), json={"name": common.USER, "password": common.PASSWORD})
    except Etcd3Exception as error:
        if "authentication is not enabled" not in str(error.detail_text):
            raise
    else:
        client.session.headers["Authorization"] = response["token"]


def report_events(name: str, events: Iterator[Event]) -> None:
    for event in events:
        common.report(f"event {name} {event['kv'].get('value', b'').decode()}")
    common.report(f"lost {name} the iterator has ended")


def set_up() -> dict[str, common.Call]:
    (endpoint,) = common.ENDPOINTS
    client = etcd3gw.client(endpoint.hostname, endpoint.port, protocol=endpoint.scheme, ca_cert=common.CA, timeout=common.CALL_TIMEOUT)
    # Otherwise REQUESTS_CA_BUNDLE would replace the CA, and a proxy in the environment would get the requests.
    client.session.trust_env = False
    if common.USER:
        log_in(client)
    for name, key in common.WATCHED_KEYS.items():
        events, _cancel = client.watch(key)
        common.start_thread(report_events, name, events)
    lease = client.lease(common.LEASE_TTL)
    client.put(common.LEASE_KEY, "held", lease)
    common.start_thread(common.keep_alive, lambda: lease.refresh() > 0)
    return {"put": lambda: client.put(common.DATA_KEY, "value"), "get": lambda: client.get(common.DATA_KEY)}


common.run(set_up)
