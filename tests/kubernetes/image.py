"""The image under test, with one more CA in its trust store. No public CA would sign the certificate of a test's server."""

import hashlib
import io
import json
import os
import subprocess
import tarfile
from pathlib import Path

from kube import Failure, Json

TRUST_STORE = "./etc/ssl/certs/ca-certificates.crt"


def with_ca(certificate: Path, tag: str) -> None:
    """Gives the node an image with this tag, whose last layer appends the CA to the image's own bundle."""
    with tarfile.open(next(Path(os.environ["PACKAGES"]).glob("*.oci.tar"))) as layout:

        def read(descriptor: Json) -> bytes:
            return _read(layout, "./blobs/" + descriptor["digest"].replace(":", "/"))

        index = json.loads(_read(layout, "./index.json"))
        manifest = json.loads(read(index["manifests"][0]))
        config = json.loads(read(manifest["config"]))
        with tarfile.open(fileobj=io.BytesIO(read(manifest["layers"][0]))) as first_layer:
            bundle = _read(first_layer, TRUST_STORE)

    # The node has the other layers already.
    files = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}'}

    def add(kind: str, content: bytes) -> Json:
        digest = hashlib.sha256(content).hexdigest()
        files[f"blobs/sha256/{digest}"] = content
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    layer = add("layer.v1.tar", _pack({TRUST_STORE: bundle + certificate.read_bytes()}))
    manifest["layers"].append(layer)
    config["rootfs"]["diff_ids"].append(layer["digest"])
    manifest["config"] = add("config.v1+json", json.dumps(config).encode())
    name = {"annotations": {"io.containerd.image.name": f"docker.io/library/retcd:{tag}"}}
    index["manifests"] = [add("manifest.v1+json", json.dumps(manifest).encode()) | name]
    files["index.json"] = json.dumps(index).encode()
    subprocess.run(["ctr", "--namespace=k8s.io", "images", "import", "-"], input=_pack(files), stdout=subprocess.DEVNULL, check=True)


def _read(archive: tarfile.TarFile, name: str) -> bytes:
    for member in archive:
        if member.name == name and (file := archive.extractfile(member)):
            return file.read()
    raise Failure(f"the image has no {name}")


def _pack(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()
