#!/usr/bin/env python3
"""Becomes the process of a container that resolve.py has described. The caller has made new namespaces, in which this is process 1.

This replaces crun and runc, which also manage control groups: crun refuses machines that mix both versions of them.
"""

import argparse
import ctypes
import json
import os
import signal
import socket
import subprocess
from pathlib import Path

PR_CAPBSET_DROP = 24
PR_SET_NO_NEW_PRIVS = 38
DEVICES = ("null", "zero", "random", "urandom")


def mount(*arguments: str) -> None:
    subprocess.run(["mount", *arguments], check=True)


def prctl(option: int, value: int) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))) != 0:
        raise OSError(ctypes.get_errno(), f"prctl {option}")


def change_root(root: str, binds: dict[str, str], is_read_only: bool) -> None:
    binds = binds | {f"/dev/{name}": f"/dev/{name}" for name in DEVICES}
    for directory in ("proc", "dev"):
        Path(root, directory).mkdir(exist_ok=True)
    mount("--bind", root, root)
    mount("-t", "proc", "proc", f"{root}/proc")
    for target, source in binds.items():
        if not os.path.exists(root + target):
            Path(root + target).touch()
        mount("--bind", source, root + target)
    if is_read_only:
        mount("-o", "remount,bind,ro", root)
    os.chroot(root)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pid-file", type=Path, help="gets the process id that the machine sees")
    parser.add_argument("description", type=Path)
    parser.add_argument("command", nargs=argparse.REMAINDER, help="replaces that of the description")
    options = parser.parse_args()
    container = json.loads(options.description.read_text())
    command = options.command or container["command"]
    if options.pid_file:
        options.pid_file.write_text(os.readlink("/proc/self"))
    last_capability = int(Path("/proc/sys/kernel/cap_last_cap").read_text())

    # Engines make up a name that is in no certificate.
    socket.sethostname("3f9a1c07be42")
    change_root(container["root"], container["binds"], container["is_read_only"])
    if container["drops_capabilities"]:
        for capability in range(last_capability + 1):
            prctl(PR_CAPBSET_DROP, capability)
    if container["forbids_privileges"]:
        prctl(PR_SET_NO_NEW_PRIVS, 1)
    user, group = map(int, container["user"].split(":"))
    os.setgroups([])
    os.setgid(group)
    os.setuid(user)
    os.chdir(container["directory"])
    # Python and the shell's background jobs ignore these, and a new program would inherit that.
    for ignored in (signal.SIGINT, signal.SIGQUIT, signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    # The image has no Python, so nothing may be imported any more, as execvpe would.
    variables = container["variables"]
    os.execve(os.path.join(variables["PATH"], command[0]), command, variables)


if __name__ == "__main__":
    main()
