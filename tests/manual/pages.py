"""Parses a page into its blocks of commands."""

import re
import shlex
import subprocess
import textwrap
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from . import ROOT, Failure

MEMBERS = ["etcd-1", "etcd-2", "etcd-3"]
MACHINES = ["admin", *MEMBERS, "etcd-4"]
PRODUCTION = "docs/start/production.md"
# The page that builds each setup.
SETUPS = {
    "production": PRODUCTION,
    "plain": "docs/start/plain-cluster.md",
    "cfssl": "docs/start/cfssl-cluster.md",
    "empty": None,
    "single": None,
}
# Refused, so that no command is left out by mistake.
AMBIGUOUS_LANGUAGES = {"", "bash", "shell", "shell-session", "zsh"}

ELEMENT = re.compile(
    r"^ *(?:<!-- test: (?P<option>[^\n]*?) -->\s*)?```(?P<language>[^\n]*)\n(?P<code>.*?)^ *```$|<!-- test(?P<comment>.*?)-->",
    re.MULTILINE | re.DOTALL,
)
OPTION = re.compile(r"|retry|background|sudo|(skip|kubernetes|packages|recorded as) .+")
VALUE = re.compile(r"^(?P<start>(?:\$ )? *(?P<name>[A-Z][A-Z0-9_]*)=)(?P<value>\S*) +#(?P<comment>.*)$", re.MULTILINE)


@dataclass(frozen=True)
class Block:
    place: str
    # `sh`, `console`, `hidden`, or `prepare`, which stands for the playbook of that name. An edit of the inventory is `hidden`.
    kind: str
    machines: list[str]
    text: str
    option: str = ""

    @property
    def is_visible(self) -> bool:
        return self.kind in ("sh", "console")

    @property
    def runs_here(self) -> bool:
        return not self.option.startswith(("skip ", "kubernetes ", "packages ")) and not self.text.startswith("cargo ")


@dataclass(frozen=True)
class Page:
    path: str
    setup: str
    blocks: list[Block]
    rounds: int
    # Later tasks cannot use the cluster that it leaves.
    discards_cluster: bool

    @property
    def is_task(self) -> bool:
        return self.path.startswith("docs/tasks/")


def all_paths() -> list[str]:
    patterns = ["docs/**/*.md", "tests/manual/scenarios/*.md"]
    paths = sorted(str(path.relative_to(ROOT)) for pattern in patterns for path in ROOT.glob(pattern))
    return ["README.md", *(path for path in paths if not path.startswith("docs/dev/"))]


def load(path: str) -> Page:
    return parse(path, (ROOT / path).read_text())


def parse(path: str, text: str) -> Page:
    setup, blocks, rounds = "production", [], 1
    discards_cluster = False
    for element in ELEMENT.finditer(text):
        line = text.count("\n", 0, element.start()) + 1
        place, language, option = f"{path}:{line}", element["language"], element["option"] or ""
        if language is None:
            head, _, body = element["comment"].strip().partition("\n")
            if head.startswith("on ") and body:
                blocks.append(Block(place, "hidden", machines_of(place, head.removeprefix("on ")), textwrap.dedent(body)))
            elif head.startswith("prepare "):
                blocks.append(Block(place, "prepare", machines_of(place, head.removeprefix("prepare ")), ""))
            elif head == "discard":
                discards_cluster = True
            elif head == "twice":
                rounds = 2
            elif (setup := head.removeprefix("setup: ")) not in SETUPS:
                raise Failure(f"{place}: this comment is unknown, or not directly before a block")
        elif language in AMBIGUOUS_LANGUAGES or " " in language:
            raise Failure(f"{place}: a fence has only a language: `sh` or `console` for commands, or another such as `text`")
        elif language == "yaml" and option == "inventory":
            blocks.append(Block(place, "hidden", ["admin"], merge_command(textwrap.dedent(element["code"]))))
        elif not OPTION.fullmatch(option):
            raise Failure(f"{place}: unknown option: {option}")
        elif language in ("sh", "console"):
            code = textwrap.dedent(element["code"])
            head, _, body = code.partition("\n")
            if head.startswith("# on "):
                blocks.append(Block(place, language, machines_of(place, head.removeprefix("# on ")), body, option))
            else:
                has_one_machine = setup == "single" or setup == "empty" and "# on " not in text
                blocks.append(Block(place, language, ["admin"] if has_one_machine else [], code, option))
    page = Page(path, setup, blocks, rounds, discards_cluster)
    for block in blocks:
        if block.runs_here and not block.machines:
            raise Failure(f"{block.place}: the first line must name the machine, such as `# on admin`")
        if page.is_task and (setup != "production" or not block.runs_here):
            raise Failure(f"{block.place}: every block of a task runs, and on the production cluster")
    return page


def merge_command(yaml: str) -> str:
    return f"inventory merge {shlex.quote(yaml)}"


def machines_of(place: str, text: str) -> list[str]:
    names = re.split(", | and ", text.strip())
    if not set(names) <= set(MACHINES):
        raise Failure(f"{place}: unknown machine in {text!r}")
    return names


def fill_in(text: str, values: Mapping[str, str]) -> str:
    """Sets the variables that the reader supplies, from `values` or else from the examples in their comments."""

    def assignment(line: re.Match[str]) -> str:
        if line["name"] in values:
            return line["start"] + shlex.quote(values[line["name"]])
        if line["value"]:
            return line[0]
        example = line["comment"].partition("for example ")[2].strip()
        if not example:
            raise Failure(f"{line['name']} has neither an example nor a file in /run/values")
        return line["start"] + example

    return VALUE.sub(assignment, text)


def complete_command(command: str, lines: Iterator[str]) -> str:
    """Appends lines for as long as an interactive shell would ask for more."""
    # An open here-document is only a warning, so the exit status does not tell.
    while (error := subprocess.run(["bash", "-n"], input=command, capture_output=True, text=True).stderr) or command.endswith("\\"):
        if (line := next(lines, None)) is None:
            raise Failure(f"incomplete command:\n{command}\n{error}")
        command += "\n" + line
    return command


def commands_of(script: str) -> list[str]:
    lines = iter(script.splitlines())
    return [complete_command(line, lines) for line in lines if line.strip()]


def steps_of(session: str) -> list[tuple[str, str]]:
    """Returns each command of a `console` block with its expected output."""
    steps: list[tuple[str, list[str]]] = []
    lines = iter(session.splitlines())
    for line in lines:
        if line.startswith("$ "):
            steps.append((complete_command(line[2:], lines), []))
        elif steps:
            steps[-1][1].append(line.rstrip())
        else:
            raise Failure("a session begins with `$ `")
    return [(command, "\n".join(output)) for command, output in steps]


def matches(expected: str, output: str) -> bool:
    """`…` matches any text. Columns are as wide as their content, so the number of spaces is not compared."""

    def normalise(text: str) -> str:
        return "\n".join(" ".join(line.split()) for line in text.strip().splitlines())

    return re.fullmatch(".*".join(map(re.escape, normalise(expected).split("…"))), normalise(output), re.DOTALL) is not None
