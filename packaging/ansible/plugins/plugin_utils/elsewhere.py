"""Looks for the cluster of a `pki` at the addresses that the inventory no longer has. The control machine asks them."""

from __future__ import annotations

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from .inventory import Host
from .secrets import Secrets

CLIENT_PORT = 2379
TIMEOUT_SECONDS = 3


def find_members(secrets: Secrets, hosts: list[Host]) -> list[str]:
    """Returns the names and addresses of the members that run there."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    for path in secrets.pki.glob("ca/*-ca-*[0-9].pem"):
        context.load_verify_locations(path)
    listed = {host.peer_url for host in hosts}
    places = [(name, urlsplit(url)) for name, urls in secrets.members().items() for url in urls if url not in listed]
    # A firewall may admit the control machine to only one of the ports.
    tries = [(name, url.hostname or "", port) for name, url in places for port in (url.port, CLIENT_PORT) if port]
    with ThreadPoolExecutor(len(tries) + 1) as pool:
        results = {f"{name} at {address}:{port}": pool.submit(has_certificate, context, address, port) for name, address, port in tries}
    return [place for place, result in results.items() if result.result()]


def has_certificate(context: ssl.SSLContext, address: str, port: int) -> bool:
    """Whether a server there has a certificate from these CAs. With TLS 1.3, that shows before it asks for ours."""
    try:
        with socket.create_connection((address, port), TIMEOUT_SECONDS) as connection, context.wrap_socket(connection):
            return True
    except OSError:
        return False
