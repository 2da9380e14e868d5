"""`breakpoint()` in a hosted method, and `concoord dev` with modules and `--data-dir`."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from support.dev import ANY_PORTS, Dev
from support.folders import OPEN, SHOP, Terminal
from support.paths import CONCOORD
from support.servers import reserved_port
from support.waiting import until

import concoord
from concoord.exception import CallTimeoutError

if TYPE_CHECKING:
    from support.folders import Project

STOPPING = SHOP.replace("self.items.append", "breakpoint()\n        self.items.append")

ROOM = """
class Room:
    def __init__(self, size):
        self.size = size

    @concoord.readonly
    def count(self):
        print("counted")
        return self.size

    def grow(self):
        print("grown")
"""


def test_breakpoint_gives_a_prompt_in_the_terminal_of_the_program(project: Project) -> None:
    project.write("shop.py", STOPPING)
    program = OPEN + "print('result', cart.add('tea'), cart.add('milk'), db._client.timeout > 1e8)"
    with contextlib.closing(Terminal([sys.executable, "-c", program], project.folder)) as terminal:
        assert "add()" in terminal.read_until("(Pdb) ")
        terminal.type("item.upper()\n")
        terminal.read_until("'TEA'")
        terminal.type("next\nnext\nself.items\n")
        terminal.read_until("['tea']")
        terminal.type("continue\nitem\n")
        terminal.read_until("'milk'")
        terminal.type("quit\n")
        terminal.read_until("result 1 2 True")
        assert terminal.process.wait() == 0


def test_breakpoint_without_a_terminal_is_ignored_with_a_warning(project: Project) -> None:
    project.write("shop.py", STOPPING)
    done = project.python("-c", OPEN + "print(cart.add('tea'))")
    assert done.stdout == "1\n"
    assert "breakpoint() is ignored" in done.stderr


def test_time_at_a_breakpoint_counts_towards_no_limit(project: Project, monkeypatch) -> None:
    """The time limit is 1 s. The method stays at the prompt while a second call waits for 3 s."""
    project.write("shop.py", STOPPING)
    console = project.folder / "console"
    monkeypatch.setenv("CONCOORD_CONSOLE", str(console))
    with reserved_port() as port:
        options = f"--alone --data-dir=data -oshop -a127.0.0.1 -p{port} --apply-timeout=1s"
        shell = f'printf %s "$(tty)" >console; "$@" replica {options} --parent=$$; true'
        command = ["/bin/sh", "-c", shell, "sh", *CONCOORD]
        with contextlib.closing(Terminal(command, project.folder)) as terminal:
            terminal.read_until("connected.")
            with ThreadPoolExecutor(1) as thread, concoord.connect(f"127.0.0.1:{port}") as cart:
                added = thread.submit(cart.add, "tea")
                terminal.read_until("(Pdb) ")
                impatient = concoord.connect(f"127.0.0.1:{port}", 3)
                with impatient, pytest.raises(CallTimeoutError):
                    impatient.show()
                terminal.type("continue\n")
                assert added.result() == 1


@pytest.mark.long
def test_dev_keeps_its_data_and_stops_at_breakpoints(project: Project) -> None:
    command = [*CONCOORD, "dev", *ANY_PORTS, "shop", "--data-dir", "data"]
    project.output(OPEN + "cart.add('tea')")
    project.write("shop.py", STOPPING)
    with contextlib.closing(Terminal(command, project.folder)) as terminal:
        printed = terminal.read_until("Its data stays in data")
        code = re.search(r"import concoord.*?\r\n\r\n", printed, re.DOTALL)[0]
        code = code.replace("db.get(Cart)", 'db.get(Cart, "ada")')
        with project.running(code) as program:
            assert program.ask("cart.show()") == "['tea']"
            terminal.type("item.upper()\ncontinue\n")
            assert program.ask("cart.add('milk')") == "2"
        terminal.read_until("'MILK'")
        terminal.type("\x03")
        assert terminal.process.wait() == 0
    assert project.output(OPEN + "print(cart.show())") == "['tea', 'milk']"


@pytest.mark.long
def test_dev_hosts_a_module_prints_code_that_runs_and_each_print_once(project: Project) -> None:
    project.write("shop.py", SHOP + ROOM)
    with Dev(project.folder, "shop") as dev:
        code = re.search(r"import concoord.*?\n\n", dev.output, re.DOTALL)[0]
        assert "concoord.create(room, size)" in code
        code += "concoord.create(room, 3); room.grow(); room.count()"
        subprocess.run([sys.executable, "-c", code], cwd=project.folder, check=True)
        until(lambda: "counted" in dev.log())

        project.write("shop.py", SHOP + ROOM + "class Till: ...")
        until(lambda: re.search(r"new version of .*shop\.Till", dev.log()))
        assert re.findall(r"(?m)^\[\d+] (\w+)$", dev.log()) == ["grown", "counted"]
        assert dev.log().count("grown") == 1
