#!/usr/bin/env python3
"""Describes a container for enter.py, as Compose or Kubernetes would run it.

The command, the environment, the user and the restrictions come from the image and from the files in run/package. A restriction that
such a file lacks is missing here, too, so the test notices it.
"""

import argparse
import json
import re
from dataclasses import dataclass, field
from pathlib import Path

import yaml


@dataclass
class Container:
    """Settings that a platform lays over those of the image."""

    arguments: list[str]
    variables: dict[str, str] = field(default_factory=dict)
    user: str | None = None
    volume: str = "/data"
    is_read_only: bool = True
    drops_capabilities: bool = True
    forbids_privileges: bool = True


def of_compose(file: Path, name: str) -> Container:
    """Reads a service from the output of 'docker compose config --format json'."""
    service = json.loads(file.read_text())["services"][name]
    (volume,) = service["volumes"]
    return Container(
        arguments=service["command"],
        variables=service.get("environment", {}),
        user=service.get("user"),
        volume=volume["target"],
        is_read_only=service.get("read_only", False),
        drops_capabilities="ALL" in service.get("cap_drop", []),
        forbids_privileges="no-new-privileges:true" in service.get("security_opt", []),
    )


def of_kubernetes(file: Path, secrets: dict[str, str]) -> Container:
    """Reads the container of the manifest's StatefulSet. The keys of `secrets` are <secret>/<key>."""
    (workload,) = (part for part in yaml.safe_load_all(file.read_text()) if part["kind"] == "StatefulSet")
    pod = workload["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    (volume,) = container["volumeMounts"]
    security = pod["securityContext"] | container["securityContext"]

    def value_of(variable: dict) -> str:
        if "value" in variable:
            return variable["value"]
        return secrets["{name}/{key}".format(**variable["valueFrom"]["secretKeyRef"])]

    variables = {variable["name"]: value_of(variable) for variable in container["env"]}
    return Container(
        arguments=[re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], word) for word in container["args"]],
        variables=variables,
        user=f"{security['runAsUser']}:{security['runAsGroup']}",
        volume=volume["mountPath"],
        is_read_only=security.get("readOnlyRootFilesystem", False),
        drops_capabilities="ALL" in security.get("capabilities", {}).get("drop", []),
        forbids_privileges=not security.get("allowPrivilegeEscalation", True),
    )


def describe(container: Container, options: argparse.Namespace) -> dict:
    image = json.loads(options.image.read_text())["config"]
    resolver = {f"/etc/{name}": f"{options.etc}/{name}" for name in ("hosts", "resolv.conf")}
    return {
        "root": options.root,
        "binds": {container.volume: options.volume} | resolver,
        "command": image["Entrypoint"] + container.arguments,
        "variables": dict(variable.split("=", 1) for variable in image["Env"]) | container.variables,
        "directory": image["WorkingDir"],
        "user": container.user or image["User"],
        "is_read_only": container.is_read_only,
        "drops_capabilities": container.drops_capabilities,
        "forbids_privileges": container.forbids_privileges,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--image", type=Path, required=True, help="configuration of the image")
    parser.add_argument("--root", required=True, help="its unpacked files")
    parser.add_argument("--volume", required=True, help="directory for the container's volume")
    parser.add_argument("--etc", required=True, help="directory with the files hosts and resolv.conf")
    platforms = parser.add_subparsers(required=True)

    compose = platforms.add_parser("compose")
    compose.add_argument("file", type=Path)
    compose.add_argument("service")
    compose.set_defaults(read=lambda given: of_compose(given.file, given.service))

    kubernetes = platforms.add_parser("kubernetes")
    kubernetes.add_argument("file", type=Path)
    kubernetes.add_argument("secret", help="<secret>/<key>")
    kubernetes.add_argument("value")
    kubernetes.set_defaults(read=lambda given: of_kubernetes(given.file, {given.secret: given.value}))

    plain = platforms.add_parser("run", help="as 'docker run'")
    plain.add_argument("--user")
    plain.add_argument("--writable", action="store_true")
    plain.add_argument("arguments", nargs=argparse.REMAINDER)
    plain.set_defaults(read=lambda given: Container(given.arguments, user=given.user, is_read_only=not given.writable))

    options = parser.parse_args()
    print(json.dumps(describe(options.read(options), options), indent=2))


if __name__ == "__main__":
    main()
