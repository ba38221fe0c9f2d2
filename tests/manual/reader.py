"""Follows pages as a careful reader does."""

import json
import re
import shlex
from contextlib import ExitStack, closing
from functools import partial

from . import PLAYBOOK, ROOT, Failure, certificates, pages, recording, retry
from .machines import Machine
from .network import Network
from .pages import Block, Page
from .shell import YES, Shell

SERVER = re.compile(r"(^|\s)etcd(\s|$)")
SERVER_IS_READY = "ready to serve client requests|ready to proxy client requests|started gRPC proxy"
AS_ORDINARY_USER = "setpriv --reuid reader --regid reader --init-groups env --chdir=/home/reader HOME=/home/reader USER=reader".split()

# The hidden blocks stay root's, so both have one home directory. They must not share an SSH connection.
AS_USER_WITH_SUDO = (
    "setpriv --reuid reader --regid reader --init-groups env USER=reader ANSIBLE_SSH_CONTROL_PATH_DIR=/home/reader/cp".split()
)


def add_sudo(text: str) -> str:
    """Does what the manual tells a user with sudo."""
    text = re.sub(r"(?m)^(apt|systemctl|systemd-run) ", r"sudo \1 ", text)
    return re.sub(r"(?m)^( *rsync) ", r"\1 --rsync-path 'sudo rsync' ", text)


class Reader:
    def __init__(self, network: Network, known: certificates.Certificates, has_sudo: bool = False) -> None:
        """With `has_sudo`, the reader is not root on the admin machine, and logs in to the members as that user."""
        self._network = network
        self._has_sudo = has_sudo
        self._certificates = known
        # Shells stay open until the end of the page, for their background jobs.
        self._shells = ExitStack()
        self._only_shell: Shell | None = None

    def set_up(self, setup: str) -> None:
        if path := pages.SETUPS[setup]:
            self.follow(pages.load(path))
        elif setup == "single":
            admin = self._network["admin"]
            admin.run("ln -s /packages/bin/* /usr/local/bin")
            self._only_shell = self._open(admin.command(*AS_ORDINARY_USER, "bash"))
            self._only_shell.run("etcd >etcd.log 2>&1 & until etcdctl endpoint health; do sleep 0.1; done")

    def follow(self, page: Page) -> None:
        with self._shells:
            for block in page.blocks:
                if block.kind == "prepare":
                    self._prepare(block)
                elif block.runs_here and (self._has_sudo or block.option != "sudo"):
                    self._follow_block(block)

    def _prepare(self, block: Block) -> None:
        """Records the addresses of the new machines, and runs the playbook. Other machines that are empty or off are left out."""
        hosts = {name: {"ansible_host": self._network[name].address} for name in block.machines}
        limit = set(hosts)
        for name in pages.MEMBERS:
            machine = self._network[name]
            if machine.is_on and (machine.root / "etc/etcd").exists():
                limit.add(name)
        merge = pages.merge_command(json.dumps({"etcd": {"hosts": hosts}}))
        playbook = f"ansible-playbook -i cluster/etcd.yml retcd.cluster.prepare --limit {','.join(sorted(limit))}"
        self._follow_block(Block(block.place, "sh", ["admin"], f"{merge}\n{playbook}"))

    def _follow_block(self, block: Block) -> None:
        for name in block.machines:
            attempt = partial(self._run, block, self._network[name])
            try:
                if block.option == "retry":
                    retry(attempt)
                else:
                    attempt()
                self._check_certificates(block)
            except Failure as failure:
                journals = "".join(machine.journal() for machine in self._network.values())
                raise Failure(f"{block.place}: on {name}, {failure}\nThe members' logs:\n{journals}") from None

    def _open(self, command: list[str]) -> Shell:
        return self._shells.enter_context(closing(Shell(command, self._network["admin"].root / "root/cluster/backup.key")))

    def _run(self, block: Block, machine: Machine) -> None:
        text = block.text if block.kind == "hidden" else pages.fill_in(block.text, machine.values())
        user = []
        if self._has_sudo and block.is_visible and machine.name == "admin":
            machine.run("find /root -path /root/.ssh -prune -o -exec chown -h reader: {} +")
            user, text = AS_USER_WITH_SUDO, add_sudo(text)
        shell = self._only_shell or self._open(machine.command(*user, "bash"))
        shell.run("set +e" if block.kind == "console" else "set -e")
        if block.kind == "console":
            for command, expected in pages.steps_of(text):
                check_output(shell, command, expected)
        elif block.option == "background":
            shell.run(f"log=$(mktemp); {{ {text}\n}} >$log 2>&1 &")
            if SERVER.search(text):
                shell.run(f"until grep -qE '{SERVER_IS_READY}' $log; do kill -0 $! || {{ cat $log; exit 1; }}; sleep 0.05; done")
        else:
            for command in pages.commands_of(text):
                shell.run(command, answer=YES if block.is_visible else "")

    def _check_certificates(self, block: Block) -> None:
        if block.kind != "hidden" and (certificates.COMMANDS.search(block.text) or PLAYBOOK.search(block.text)):
            directories = [path for machine in self._network.values() for path in (machine.changes, machine.root / "var/lib/etcd")]
            if errors := self._certificates.check(directories):
                raise Failure("\n".join(errors))


def check_output(shell: Shell, command: str, expected: str) -> None:
    attempts = [command]
    if expected.endswith("^C"):
        attempts = [f"timeout --signal=INT {seconds} bash -c {shlex.quote(command)}" for seconds in (1, 5, 30)]
    for attempt in attempts:
        if pages.matches(expected.removesuffix("^C"), output := shell.run(attempt, answer=YES)):
            return
    raise Failure(f"`{command}` prints\n{output}\nand not\n{expected}")


def check_without_running(block: Block, is_recording: bool) -> None:
    if block.option.startswith("skip "):
        if certificates.COMMANDS.search(block.text):
            raise Failure(f"{block.place}: a block that may create certificates must run, so that they are verified")
        print(f"not run: {block.place}: {block.option.removeprefix('skip ')}")
    elif block.option.startswith("recorded as "):
        path, picture = ROOT / block.option.removeprefix("recorded as "), recording.picture_of(pages.steps_of(block.text))
        if is_recording:
            path.write_text(picture)
        if path.read_text() != picture:
            raise Failure(f"{block.place}: {path} shows another session: run `tests/manual/run --record`")
