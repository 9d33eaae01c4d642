#!/usr/bin/env python3
"""Packs the static binary as a container image, without a base image and without a container engine.

The archive is an OCI image layout. It also has the manifest.json of 'docker save', which Docker needs unless it uses containerd's store.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import tarfile
from dataclasses import dataclass
from pathlib import Path

# No registry has this name, so a missing image is never replaced by a stranger's.
NAME = "localhost/glocal"
# The user and group that images commonly take instead of root.
USER = 65532
MEDIA_TYPE = "application/vnd.oci.image"


@dataclass(frozen=True)
class Entry:
    """A file of an archive, or a directory if it has no content."""

    name: str
    content: bytes | None = None
    mode: int = 0o644
    owner: int = 0


def archive(entries: list[Entry]) -> bytes:
    """Returns a tar archive. The same entries and SOURCE_DATE_EPOCH give the same bytes."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for entry in entries:
            info = tarfile.TarInfo(entry.name)
            info.type = tarfile.DIRTYPE if entry.content is None else tarfile.REGTYPE
            info.size = len(entry.content or b"")
            info.mode = entry.mode
            info.uid = entry.owner
            info.mtime = int(os.environ.get("SOURCE_DATE_EPOCH", "0"))
            tar.addfile(info, io.BytesIO(entry.content or b""))
    return buffer.getvalue()


def file_system(binary: bytes, notices: bytes) -> bytes:
    licence = (Path(__file__).resolve().parents[2] / "LICENSE").read_bytes()
    return archive(
        [
            Entry("LICENSE", licence),
            Entry("THIRD-PARTY-NOTICES", notices),
            # A new volume inherits these rights. Group 0 may write, because platforms that choose the user give it this group.
            Entry("data", mode=0o770, owner=USER),
            Entry("etc", mode=0o755),
            Entry("etc/group", f"root:x:0:\nglocal:x:{USER}:\n".encode()),
            Entry("etc/passwd", f"root:x:0:0::/:\nglocal:x:{USER}:{USER}::/data:\n".encode()),
            Entry("tmp", mode=0o1777),
            Entry("usr", mode=0o755),
            Entry("usr/bin", mode=0o755),
            Entry("usr/bin/glocal", binary, mode=0o755),
        ]
    )


def configuration(arch: str, version: str, layer: bytes) -> bytes:
    settings = {
        # Kubernetes can check runAsNonRoot only for a number.
        "User": f"{USER}:{USER}",
        "Entrypoint": ["/usr/bin/glocal"],
        "Cmd": ["--help"],
        # With these, no command needs a home directory or a known user.
        "Env": ["PATH=/usr/bin", "GLOCAL_DIR=/data/broker", "GLOCAL_CONFIG_DIR=/data/contexts"],
        "WorkingDir": "/data",
        "Volumes": {"/data": {}},
        "ExposedPorts": {port: {} for port in ("4222/tcp", "32010/tcp", "32010/udp", "32011/udp", "32020/tcp")},
        "Labels": {
            "org.opencontainers.image.title": "glocal",
            "org.opencontainers.image.version": version,
            "org.opencontainers.image.licenses": "Apache-2.0",
        },
    }
    layers = {"type": "layers", "diff_ids": [f"sha256:{sha256(layer)}"]}
    return encode({"architecture": arch, "os": "linux", "config": settings, "rootfs": layers})


def image(binary: bytes, notices: bytes, arch: str, version: str) -> bytes:
    files = file_system(binary, notices)
    layer = gzip.compress(files, compresslevel=6, mtime=0)
    config = configuration(arch, version, files)
    manifest = encode(
        {
            "schemaVersion": 2,
            "mediaType": f"{MEDIA_TYPE}.manifest.v1+json",
            "config": descriptor("config.v1+json", config),
            "layers": [descriptor("layer.v1.tar+gzip", layer)],
        }
    )
    name = f"{NAME}:{version}"
    listed = descriptor("manifest.v1+json", manifest) | {
        "platform": {"architecture": arch, "os": "linux"},
        "annotations": {"org.opencontainers.image.ref.name": name, "io.containerd.image.name": name},
    }
    index = {"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.index.v1+json", "manifests": [listed]}
    for_docker = [{"Config": blob_path(config), "RepoTags": [name], "Layers": [blob_path(layer)]}]
    return archive(
        [
            Entry("oci-layout", encode({"imageLayoutVersion": "1.0.0"})),
            Entry("index.json", encode(index)),
            Entry("manifest.json", encode(for_docker)),
            Entry("blobs", mode=0o755),
            Entry("blobs/sha256", mode=0o755),
            *(Entry(blob_path(blob), blob) for blob in (manifest, config, layer)),
        ]
    )


def descriptor(kind: str, blob: bytes) -> dict[str, object]:
    return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": f"sha256:{sha256(blob)}", "size": len(blob)}


def blob_path(blob: bytes) -> str:
    return f"blobs/sha256/{sha256(blob)}"


def sha256(blob: bytes) -> str:
    return hashlib.sha256(blob).hexdigest()


def encode(value: object) -> bytes:
    return json.dumps(value).encode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("notices", type=Path)
    parser.add_argument("arch", choices=["amd64", "arm64"])
    parser.add_argument("version")
    parser.add_argument("output", type=Path)
    arguments = parser.parse_args()
    binary, notices = arguments.binary.read_bytes(), arguments.notices.read_bytes()
    arguments.output.write_bytes(image(binary, notices, arguments.arch, arguments.version))


if __name__ == "__main__":
    main()
