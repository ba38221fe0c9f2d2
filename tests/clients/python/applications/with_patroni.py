"""The application of the table that uses Patroni's client.

Patroni has one watch, which fills a cache of a prefix. After any error it lists the prefix again and starts another watch. So the
application sees only the latest value of a key, and never loses a watch.
"""

import time

import common
from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import Null
from patroni.utils import RetryFailedError

# In seconds.
POLL_INTERVAL = 0.1


class Store(Etcd3):
    # Patroni's own prefix always starts with a slash, and the keys of the table do not.
    cluster_prefix = "app/"


def connect() -> Store:
    config = {
        "scope": "table",
        "name": "application",
        "ttl": common.LEASE_TTL,
        # Patroni skips a refresh that comes less than `loop_wait` after the last one.
        "loop_wait": 0,
        "retry_timeout": common.CALL_TIMEOUT,
        "hosts": [endpoint.netloc for endpoint in common.ENDPOINTS],
        "protocol": common.ENDPOINTS[0].scheme,
        "cacert": common.CA,
        "username": common.USER,
        "password": common.PASSWORD,
        # Otherwise Patroni finds the members itself, and goes around the given endpoints.
        "use_proxies": True,
    }
    return Store(config, Null())


def cached_values(store: Store) -> dict[str, str]:
    """Reads the cache as Patroni's main loop does."""
    return {node["key"]: node["value"] for node in store._client.get_cluster(store.cluster_prefix)}


def report_changes(store: Store, previous: dict[str, str]) -> None:
    while True:
        time.sleep(POLL_INTERVAL)
        try:
            current = cached_values(store)
        except RetryFailedError:
            # Patroni is still building the cache again.
            continue
        for name, key in common.WATCHED_KEYS.items():
            if key in current and current[key] != previous.get(key):
                common.report(f"event {name} {current[key]}")
        previous = current


def set_up() -> dict[str, common.Call]:
    store = connect()
    client = store._client
    common.start_thread(report_changes, store, cached_values(store))
    store.retry(client.put, common.LEASE_KEY, "held", store._lease)
    # `refresh_lease` returns true if the lease had expired, and Patroni was granted another one.
    common.start_thread(common.keep_alive, lambda: not store.refresh_lease())
    return {
        "put": lambda: store.retry(client.put, common.DATA_KEY, "value"),
        "get": lambda: store.retry(client.range, common.DATA_KEY, serializable=False),
    }


common.run(set_up)
