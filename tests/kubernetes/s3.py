"""An S3 server on the node: SeaweedFS, with static credentials and one bucket."""

import atexit
import functools
import json
import os
import subprocess
import tempfile
import threading
import urllib.request
from pathlib import Path

from kube import NODE_ADDRESS, Failure, NotYet, wait

ENDPOINT = f"http://{NODE_ADDRESS}:8333"
BUCKET = "backups"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "TESTKEY", "AWS_SECRET_ACCESS_KEY": "test-secret"}

_lock = threading.Lock()


def start() -> None:
    """Starts the server, unless it is running."""
    with _lock:
        _start_once()


@functools.cache
def _start_once() -> None:
    directory = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
    keys = {"accessKey": CREDENTIALS["AWS_ACCESS_KEY_ID"], "secretKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"]}
    user = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "List", "Write"]}
    (directory / "users.json").write_text(json.dumps({"identities": [user]}))
    command = f"""weed server -dir=. -ip={NODE_ADDRESS} -ip.bind={NODE_ADDRESS} -master.telemetry=false -master.peers=none
        -master.volumeSizeLimitMB=256 -volume.max=32 -volume.minFreeSpace=0
        -s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock"""
    with open(directory / "log", "w") as log:
        server = subprocess.Popen(command.split(), cwd=directory, stdout=log, stderr=log, start_new_session=True)
    atexit.register(server.kill)

    def serves() -> None:
        if server.poll() is not None:
            raise Failure(f"SeaweedFS exited:\n{(directory / 'log').read_text()}")
        # The filer needs no signature. The first file creates the bucket, and proves that a volume is writable.
        first = urllib.request.Request(f"http://{NODE_ADDRESS}:8888/buckets/{BUCKET}/first/file", b"x" * 4096, method="PUT")
        try:
            urllib.request.urlopen(first, timeout=5).close()
            urllib.request.urlopen(f"{ENDPOINT}/status", timeout=5).close()
        except OSError as error:
            raise NotYet(f"SeaweedFS: {error}") from error

    wait(serves)
