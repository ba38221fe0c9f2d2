"""The command line. The run starts itself again in new namespaces, so that no process or mount outlives it."""

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import ROOT, TARGET, Failure, call, image, jobs, pages
from .machines import remove_cgroup
from .network import Host
from .reader import check_without_running
from .setups import Setups


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Runs the commands of the manual. See docs/dev/testing.md.")
    parser.add_argument("--programs", type=Path, default=TARGET / "debug", help="the directory with etcd, etcdctl and etcdutl")
    parser.add_argument("--seed", type=int, help="shuffles the tasks; default: random, or the given order if pages are named")
    parser.add_argument("--only", choices=["follow", "paste"], help="only follow the pages, or only paste the tasks' blocks unedited")
    parser.add_argument("--sudo", action="store_true", help="follow the production cluster's pages as a user with sudo, not as root")
    parser.add_argument("--jobs", type=int, default=6, help="the number of clusters at a time")
    parser.add_argument("--record", action="store_true", help="draw the pictures of sessions again")
    parser.add_argument("--boot", choices=["empty", "production", "plain"], help="only start the machines, to use them by hand")
    parser.add_argument("--inside", nargs=2, type=Path, help=argparse.SUPPRESS)
    parser.add_argument("pages", nargs="*", help="such as docs/tasks/add-member.md; default: all")
    return parser.parse_args()


def run_in_namespaces() -> bool:
    if os.geteuid() != 0 or not os.path.exists("/lib/systemd/systemd"):
        raise Failure("the machines need root and systemd")
    image.download()
    hierarchy = call("findmnt", "--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET").strip()
    parent = hierarchy + call("sed", "-n", "s/^0:://p", "/proc/self/cgroup").strip()
    with tempfile.TemporaryDirectory(prefix="retcd-manual.") as directory:
        cgroup = tempfile.mkdtemp(prefix="retcd-manual.", dir=parent)
        command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # The shell reaps orphans. A machine cannot end while one of its processes is a zombie.
        command += ["bash", "-c", '"$@"; exit', "init", sys.executable, sys.argv[0], "--inside", directory, cgroup, *sys.argv[1:]]
        process = subprocess.Popen(command, env=os.environ | {"MANUAL_PID": str(os.getpid())}, start_new_session=True)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: process.kill())
        process.wait()
        remove_cgroup(Path(cgroup))
    return process.returncode == 0


def create_host(arguments: argparse.Namespace, extend: Callable[[Path], None] | None = None) -> Host:
    directory, cgroup = arguments.inside
    memory = directory / "memory"
    os.umask(0o022)
    call("mount", "--mkdir", "-t", "tmpfs", "manual", memory)
    return Host(memory, image.build(memory, arguments.programs, extend), cgroup)


def boot(arguments: argparse.Namespace) -> None:
    host, script = create_host(arguments), arguments.inside[0] / "on"
    with Setups(host).boot(arguments.boot) as (network, _):
        host.write_login_script(script)
        jobs.report(f"Ready: {', '.join(network)}\nRun a command, or open a shell: {script} MACHINE ['COMMAND']")
        jobs.report(f"Stop with Ctrl-C, or: kill {os.environ['MANUAL_PID']}")
        signal.pause()


def test(arguments: argparse.Namespace) -> bool:
    selected = [pages.load(path) for path in [os.path.relpath(path, ROOT) for path in arguments.pages] or pages.all_paths()]
    # This check is quick, so it covers all pages even if only a few run.
    for path in pages.all_paths():
        for block in pages.load(path).blocks:
            check_without_running(block, arguments.record)
    runnable = [page for page in selected if any(block.runs_here for block in page.blocks)]
    seed = random.randrange(10**6) if arguments.seed is None and not arguments.pages else arguments.seed
    if seed is not None:
        jobs.report(f"--seed {seed}")
    planned = jobs.plan(
        Setups(create_host(arguments), arguments.sudo), runnable, seed, [arguments.only] if arguments.only else ["follow", "paste"]
    )
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(lambda job: job(), planned))
    jobs.report("all passed" if all(results) else "FAILED: see above")
    return all(results)


def main() -> None:
    arguments = parse_arguments()
    try:
        if arguments.inside and arguments.boot:
            boot(arguments)
        elif not (test(arguments) if arguments.inside else run_in_namespaces()):
            sys.exit(1)
    except Failure as failure:
        sys.exit(f"FAILED {failure}")
