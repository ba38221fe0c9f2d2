"""The application of the table that uses python-etcd3. The library logs in once, and does not resume a watch."""

from functools import partial

import common
import etcd3
import grpc
from etcd3.watch import WatchResponse


def connect() -> etcd3.Etcd3Client:
    (endpoint,) = common.ENDPOINTS
    new_client = partial(etcd3.client, endpoint.hostname, endpoint.port, ca_cert=common.CA, timeout=common.CALL_TIMEOUT)
    try:
        return new_client(user=common.USER, password=common.PASSWORD)
    except grpc.RpcError as error:
        # The library cannot have a password while authentication is off.
        if "authentication is not enabled" not in error.details():
            raise
        return new_client()


def report_response(name: str, response: WatchResponse | Exception) -> None:
    if isinstance(response, Exception):
        common.report(f"lost {name} {response!r}")
        return
    if not response.events:
        common.report(f"unexpected {name} no events at revision {response.header.revision}")
    for event in response.events:
        common.report(f"event {name} {event.value.decode()}")


def set_up() -> dict[str, common.Call]:
    client = connect()
    if not common.CA:
        # gRPC refuses call credentials without TLS, so users of the library remove them. The token is also in the metadata.
        client.call_credentials = None
        client.watcher._credentials = None
    for name, key in common.WATCHED_KEYS.items():
        client.add_watch_callback(key, partial(report_response, name))
    lease = client.lease(common.LEASE_TTL)
    client.put(common.LEASE_KEY, "held", lease)
    common.start_thread(common.keep_alive, lambda: lease.refresh()[0].TTL > 0)
    return {"put": lambda: client.put(common.DATA_KEY, "value"), "get": lambda: client.get(common.DATA_KEY)}


common.run(set_up)
