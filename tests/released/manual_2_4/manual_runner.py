"""Runs one example file. README.md describes the format."""

import contextlib
import doctest
import itertools
import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from support.needs import require
from support.servers import postgresql
from support.waiting import attempts

PYCON = Path(__file__).with_name("run_pycon.py")
COMPARISON = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE | doctest.DONT_ACCEPT_TRUE_FOR_1
WAIT_SECONDS = 120

HOSTS = {
    "10.0.1.1,10.0.1.2,10.0.1.3": "127.0.0.1:14000",
    "10.0.2.1,10.0.2.2,10.0.2.3": "127.0.0.1:14001",
    "10.0.0.": "127.0.0.",
    "0.0.0.0": "127.0.0.1",
    "concoord:14000": "127.0.0.1:14000",
    "localhost": "127.0.0.1",
}
PORTS = (
    *("14000", "14001", "14002", "14003"),
    *("2379", "2380", "2381", "2181", "6379", "8000", "8140", "9400"),
)


class Section(NamedTuple):
    kind: str
    argument: str
    body: str


class Command(NamedTuple):
    line: str
    output: str
    code: int


def sections_of(text: str) -> list[Section]:
    _introduction, *parts = re.split(r"(?m)^=== (\S+) ?(.*)\n", text)
    return [Section(*parts[at : at + 3]) for at in range(0, len(parts), 3)]


def commands_of(body: str) -> Iterator[Command]:
    before, *parts = re.split(r"(?m)^\$ ((?:.*\\\n)*.*)\n", body)
    assert not before.strip(), f"this output has no command: {before}"
    for line, shown in zip(parts[::2], parts[1::2], strict=True):
        output, code = re.fullmatch(r"(?s)(.*?)(?:\[exit (\d+)\])?\s*", shown).groups()
        yield Command(line, output, int(code or 0))


@contextlib.contextmanager
def reserved_ports(count: int) -> Iterator[range]:
    """Reserve consecutive ports, which `concoord dev` needs. Servers can still bind them."""
    while True:
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
            sockets[0].bind(("127.0.0.1", 0))
            first = sockets[0].getsockname()[1]
            try:
                for port, each in enumerate(sockets[1:], first + 1):
                    each.bind(("127.0.0.1", port))
            except (OSError, OverflowError):
                continue
            # Before `bind`, this option would let us take a port that another test has reserved.
            for each in sockets:
                each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            yield range(first, first + count)
            return


def on_loopback(text: str, ports: range) -> str:
    for host, loopback in HOSTS.items():
        text = text.replace(host, loopback)
    pattern = rf"(:|-p |port |Port=|--etcd=)({'|'.join(PORTS)})\b"
    return re.sub(pattern, lambda found: f"{found[1]}{ports[PORTS.index(found[2])]}", text)


class Terminal(contextlib.ExitStack):
    """A shell in the empty folder `work`. At its end, it kills all that it has started."""

    def __init__(self, home: Path) -> None:
        super().__init__()
        self.home, self.folder = home, home / "work"
        self._numbers = itertools.count()
        self.folder.mkdir()
        (home / "tmp").mkdir()
        variables = {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "TMPDIR": home / "tmp",
            "XDG_CONFIG_HOME": home / "config",
            "XDG_STATE_HOME": home / "state",
            "TZ": "UTC",
            "no_proxy": "*",
            "PYTHONUNBUFFERED": "1",
            # An edit may keep the size and the time of a file, by which Python checks its cache.
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        with (home / "errors").open("a") as errors:
            self._shell = subprocess.Popen(
                ["bash", "-o", "pipefail"],
                cwd=self.folder,
                env=os.environ | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                start_new_session=True,
            )
        self.callback(self._end)

    def _end(self) -> None:
        with self._shell:
            os.killpg(self._shell.pid, signal.SIGKILL)
        # pytest shows this text if the test has failed.
        print((self.home / "errors").read_text(errors="replace"), file=sys.stderr)

    def enter(self, line: str) -> tuple[Path, int]:
        """Return the file that gets the standard output of a command, and its exit code."""
        file = self.home / f"output-{next(self._numbers)}"
        script = f"eval {shlex.quote(line)} </dev/null >{shlex.quote(str(file))}; echo $?"
        print(script, file=self._shell.stdin, flush=True)
        return file, int(self._shell.stdout.readline())

    def check(self, command: Command, *, repeats: bool = False) -> None:
        """Run a command, and fail unless it has the expected output and exit code."""
        print("$", command.line)
        may_wait = repeats or command.line.endswith("&")
        for attempt, _ in enumerate(attempts(WAIT_SECONDS if may_wait else 0)):
            if repeats or attempt == 0:
                file, code = self.enter(command.line)
            output = file.read_text()
            is_shown = doctest.OutputChecker().check_output(command.output, output, COMPARISON)
            if is_shown and code == command.code:
                return
        raise AssertionError(
            f"$ {command.line}\nExpected, with exit code {command.code}:\n{command.output}\n"
            f"Got, with exit code {code}:\n{output}"
        )


def run_pycon(terminal: Terminal, sections: list[Section]) -> None:
    file = terminal.home / "pycon.json"
    file.write_text(json.dumps([(it.argument, it.body) for it in sections]))
    terminal.check(Command(shlex.join(["python", str(PYCON), str(file)]), "", 0))


def run_section(terminal: Terminal, section: Section) -> None:
    match section.kind:
        case "needs":
            require(*section.argument.split())
        case "postgresql":
            for name, value in terminal.enter_context(postgresql()).items():
                terminal.enter(f"export {name}={shlex.quote(value)}")
        case "file" | "append":
            mode = "w" if section.kind == "file" else "a"
            with open(terminal.folder / section.argument, mode) as file:
                file.write(section.body.rstrip("\n") + "\n")
        case "console" | "until":
            for command in commands_of(section.body):
                terminal.check(command, repeats=section.kind == "until")
        case _:
            raise AssertionError(f"unknown section: {section.kind}")


def run(text: str, home: Path) -> None:
    """Run an example in an empty folder. Raise `AssertionError` at the first difference."""
    with reserved_ports(len(PORTS)) as ports, Terminal(home) as terminal:
        sections = sections_of(on_loopback(text, ports))
        assert sections, "the example has no section"
        for kind, group in itertools.groupby(sections, lambda it: it.kind):
            if kind == "pycon":
                run_pycon(terminal, list(group))
            else:
                for section in group:
                    run_section(terminal, section)
