"""The machines of one cluster. They reach only each other."""

import shlex
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import call, image, write
from .machines import LOGIN, Machine, copy_files, serial_numbers
from .pages import MACHINES, MEMBERS


class Network(dict[str, Machine]):
    def close_ssh_connections(self) -> None:
        """Ansible keeps them for a minute, and would hang on one to a machine that is gone. A reader is not that fast."""
        self["admin"].run("""shopt -s nullglob
            for socket in .ansible/cp/* ~reader/cp/*; do ssh -O exit -S "$socket" any || rm -f "$socket"; done""")

    def save(self, directory: Path) -> None:
        """Shuts the cluster down, and copies the disks and the backup store for `Host.boot`."""
        directory.mkdir()
        self.close_ssh_connections()
        for name in MEMBERS:
            self[name].run("systemctl stop etcd")
        for name, machine in self.items():
            machine.power_off()
            copy_files(machine.changes, directory / name)
        copy_files(self["admin"].root / "mnt/backups", directory / "backups")


@dataclass(frozen=True)
class Host:
    """What the networks of a run share."""

    directory: Path
    layer: Path
    cgroup: Path

    @contextmanager
    def boot(self, names: list[str] = MACHINES, saved: Path | None = None) -> Iterator[Network]:
        bridge = f"net{next(serial_numbers)}"
        directory = self.directory / bridge
        (directory / "requests").mkdir(parents=True)
        call("ip", "link", "add", bridge, "up", "type", "bridge")
        with ExitStack() as stack:
            call("mount", "--mkdir", "-t", "tmpfs", "-o", "mode=755", "backups", directory / "backups")
            stack.callback(call, "umount", "--lazy", directory / "backups")
            if saved:
                copy_files(saved / "backups", directory / "backups")
            network = Network({name: Machine(name, directory, self.layer, self.cgroup / bridge) for name in names})
            write_hosts(network, directory)
            for machine in network.values():
                machine.create(saved)
                stack.callback(machine.destroy)
            network["admin"].run(f"cp /packages/retcd_{image.versions()[1]}_amd64.deb /packages/retcd-cluster-*.tar.gz .")
            stop = threading.Event()
            server = threading.Thread(target=serve_requests, args=(network, directory / "requests", stop))
            server.start()
            stack.callback(server.join)
            stack.callback(stop.set)
            yield network

    def write_login_script(self, path: Path) -> None:
        """Writes a script that runs commands on the only network, from outside the run's namespaces."""
        script = f"""#!/bin/bash
            set -e
            read -r init <{shlex.quote(str(self.cgroup))}/net*/"${{1:?name a machine}}"/init.scope/cgroup.procs
            shift
            exec nsenter --target "$init" {shlex.join(LOGIN)} TERM="$TERM" bash ${{1:+-c "$*"}}
        """
        write(path, script, 0o755)


def write_hosts(network: Network, directory: Path) -> None:
    """Overwrites the file in place, because the machines have it mounted and may be reading it. Its length never changes."""
    path = directory / "hosts"
    path.touch()
    with path.open("r+") as file:
        file.write("127.0.0.1 localhost\n" + "".join(f"{machine.address} {name}\n" for name, machine in network.items()))


def serve_requests(network: Network, requests: Path, stop: threading.Event) -> None:
    """Does what machine.sh asks for."""
    actions = {
        "replace": Machine.replace,
        "replace-elsewhere": Machine.replace_elsewhere,
        "move": Machine.move,
        "add-volume": Machine.add_volume,
        "off": Machine.power_off,
        "on": Machine.power_on,
    }
    while not stop.wait(0.1):
        for request in requests.iterdir():
            action, name = request.name.split(".")
            network.close_ssh_connections()
            actions[action](network[name])
            write_hosts(network, requests.parent)
            request.unlink()
