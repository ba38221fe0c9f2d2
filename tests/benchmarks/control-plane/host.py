"""What a control plane machine provides to its static pods: addresses, certificates, separate scheduling, and probes."""

import json
import os
import ssl
import threading
import time
import urllib.request
from http.client import HTTPException

from launcher import TIMEOUT_SECONDS, Command, Environment, Launcher, Process

# The API server refuses to advertise a loopback address. These exist only inside the network namespace.
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")


def fetch(url: str, tls: ssl.SSLContext, body: object = None) -> str:
    """Sends a GET, or a POST of `body` as JSON, on a new connection. Raises an AssertionError unless the status is 2xx."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    try:
        with opener.open(url, None if body is None else json.dumps(body).encode(), TIMEOUT_SECONDS) as response:
            return str(response.read(), "utf-8")
    except (OSError, HTTPException) as error:
        raise AssertionError(f"{url}: {error!r}") from error


class Host:
    """Creating it moves the calling thread into a new network namespace. Later threads and processes inherit that."""

    def __init__(self, launcher: Launcher) -> None:
        self.launcher = launcher
        self.pki = launcher.folder / "pki"
        self.probe_failures: list[str] = []
        self._closed = threading.Event()
        self._enter_network_namespace()
        self._create_certificates()

    def _enter_network_namespace(self) -> None:
        os.unshare(os.CLONE_NEWNET)
        self.launcher.run(["ip", "link", "set", "lo", "up"])
        for address in ADDRESSES:
            self.launcher.run(["ip", "address", "add", f"{address}/32", "dev", "lo"])

    def _create_certificates(self) -> None:
        """Like kubeadm, it uses RSA keys of 2048 bits, and a separate CA for etcd."""
        self.pki.mkdir()
        create = "openssl req -x509 -newkey rsa:2048 -nodes -days 365"
        for ca in ("ca", "etcd-ca"):
            self.launcher.run(f"{create} -subj /CN={ca} -keyout {ca}.key -out {ca}.crt -addext keyUsage=keyCertSign".split(), cwd=self.pki)
        addresses = ",".join(f"IP:{address}" for address in ("127.0.0.1", *ADDRESSES))
        for name, subject, ca, usage in (
            ("apiserver", "/CN=kube-apiserver", "ca", "serverAuth,clientAuth"),
            ("admin", "/CN=admin/O=system:masters", "ca", "clientAuth"),
            ("server", "/CN=server", "etcd-ca", "serverAuth,clientAuth"),
            ("peer", "/CN=peer", "etcd-ca", "serverAuth,clientAuth"),
            ("client", "/CN=kube-apiserver-etcd-client", "etcd-ca", "clientAuth"),
        ):
            command = f"{create} -subj {subject} -keyout {name}.key -out {name}.crt -CA {ca}.crt -CAkey {ca}.key".split()
            for extension in ("basicConstraints=critical,CA:FALSE", f"extendedKeyUsage={usage}", f"subjectAltName={addresses}"):
                command += ["-addext", extension]
            self.launcher.run(command, cwd=self.pki)

    def client_tls(self, *, ca: str, name: str) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.pki / f"{ca}.crt")
        context.load_cert_chain(self.pki / f"{name}.crt", self.pki / f"{name}.key")
        return context

    def start(self, name: str, command: Command, env: Environment) -> Process:
        """Starts a server in its own session, which a kernel with autogroups schedules like the cgroup of a pod.

        The server thereby leaves the process group of the launcher's watchdog, so it gets a parent-death signal instead.
        """
        wrapped = ["setpriv", "--pdeathsig=KILL", "setsid", *command]
        return self.launcher.start_server(name, wrapped, env={"PATH": os.environ["PATH"], **env})

    def probe(self, url: str, tls: ssl.SSLContext, interval_seconds: float) -> None:
        """Fetches the URL periodically until `close`, and records the failures."""

        def repeat() -> None:
            due = time.monotonic()
            while not self._closed.wait(max(0, due - time.monotonic())):
                due += interval_seconds
                try:
                    fetch(url, tls)
                except AssertionError as error:
                    self.probe_failures.append(str(error))

        threading.Thread(target=repeat, daemon=True).start()

    def close(self) -> None:
        self._closed.set()
