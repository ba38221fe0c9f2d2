"""An S3 server on the node: SeaweedFS, with HTTPS, static credentials and one bucket."""

import atexit
import functools
import json
import os
import ssl
import subprocess
import tempfile
import threading
import urllib.request
from pathlib import Path

import image
from kube import NODE_ADDRESS, Failure, NotYet, wait

ENDPOINT = f"https://{NODE_ADDRESS}:8443"
BUCKET = "backups"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "TESTKEY", "AWS_SECRET_ACCESS_KEY": "test-secret"}

# The tag of an image that has the server's CA in its trust store.
TRUSTING_TAG = "trusts-s3"

_lock = threading.Lock()


def start() -> str:
    """Starts the server, unless it is running. Returns the certificate of its CA."""
    with _lock:
        return _start_once()


def _create_certificates(directory: Path) -> None:
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    for command in (
        f"{new} -subj /CN=s3-ca -keyout ca.key -out ca.crt -addext keyUsage=critical,keyCertSign",
        f"""{new} -subj /CN=s3 -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{NODE_ADDRESS}""",
    ):
        subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)


@functools.cache
def _start_once() -> str:
    directory = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
    _create_certificates(directory)
    keys = {"accessKey": CREDENTIALS["AWS_ACCESS_KEY_ID"], "secretKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"]}
    user = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "List", "Write"]}
    (directory / "users.json").write_text(json.dumps({"identities": [user]}))
    command = f"""weed server -dir=. -ip={NODE_ADDRESS} -ip.bind={NODE_ADDRESS} -master.telemetry=false -master.peers=none
        -master.volumeSizeLimitMB=256 -volume.max=32 -volume.minFreeSpace=0
        -s3.port.https=8443 -s3.cert.file=tls.crt -s3.key.file=tls.key
        -s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock"""
    with open(directory / "log", "w") as log:
        server = subprocess.Popen(command.split(), cwd=directory, stdout=log, stderr=log, start_new_session=True)
    atexit.register(server.kill)
    image.with_ca(directory / "ca.crt", TRUSTING_TAG)
    tls = ssl.create_default_context(cafile=directory / "ca.crt")

    def serves() -> None:
        if server.poll() is not None:
            raise Failure(f"SeaweedFS exited:\n{(directory / 'log').read_text()}")
        # The filer needs no signature. The first file creates the bucket, and proves that a volume is writable.
        first = urllib.request.Request(f"http://{NODE_ADDRESS}:8888/buckets/{BUCKET}/first/file", b"x" * 4096, method="PUT")
        try:
            urllib.request.urlopen(first, timeout=5).close()
            urllib.request.urlopen(f"{ENDPOINT}/status", timeout=5, context=tls).close()
        except OSError as error:
            raise NotYet(f"SeaweedFS: {error}") from error

    wait(serves)
    return (directory / "ca.crt").read_text()
