"""A demo: runs the class of the README on three replicas, and kills one of them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

CONCOORD = [sys.executable, "-m", "concoord"]
README = Path(__file__).resolve().parents[2] / "README.md"
BOLD, PLAIN = ("\x1b[1m", "\x1b[0m") if sys.stdout.isatty() else ("", "")


def step(text: str) -> None:
    """Print a heading."""
    print(f"\n{BOLD}== {text}{PLAIN}", flush=True)


def show(*command: str) -> str:
    """Print a command, run it, and print its output."""
    print(f"$ concoord {' '.join(command)}", flush=True)
    done = subprocess.run([*CONCOORD, *command], check=True, capture_output=True, text=True)
    print(done.stdout, end="", flush=True)
    return done.stdout


class Replica:
    """A replica in its own process. The end of the demo stops it."""

    def __init__(self, stack: ExitStack, log: Path, *options: str) -> None:
        """Start the replica, and wait until it serves."""
        command = ["replica", "-o", "savings.Account", "-a", "127.0.0.1", "--in-memory", *options]
        print(f"$ concoord {' '.join(command)}", flush=True)
        stderr = stack.enter_context(log.open("w"))
        self.process = subprocess.Popen(
            [*CONCOORD, *command], stdout=subprocess.PIPE, stderr=stderr, text=True
        )
        stack.callback(self.stop)
        assert self.process.stdout
        line = self.process.stdout.readline()
        if not line:
            sys.exit(f"the replica did not start:\n{log.read_text()}")
        print(line, end="", flush=True)
        self.address = line.removeprefix("REPLICA-").split()[0]

    def stop(self) -> None:
        """Stop the process. Kill it after 5 seconds."""
        self.process.terminate()
        try:
            self.process.wait(5)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


class Console:
    """Runs lines of Python, and prints them like Python's interactive prompt."""

    def __init__(self) -> None:
        """Start without variables."""
        self.names: dict[str, object] = {}

    def run(self, *lines: str) -> None:
        """Run lines one by one, and print their results."""
        for line in lines:
            print(f">>> {line}", flush=True)
            exec(compile(line, "<demo>", "single"), self.names)  # noqa: S102


def leader(addresses: str) -> str:
    """Return the address of the leader, from `concoord status`."""
    command = [*CONCOORD, "status", "--json", "-b", addresses]
    status = subprocess.run(command, check=True, capture_output=True, text=True)
    return str(json.loads(status.stdout)["leader"])


def main() -> None:
    """Run the demo, and clean up even if it fails."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="concoord-demo-")))
        stack.callback(os.chdir, Path.cwd())
        os.chdir(folder)
        sys.path.insert(0, str(folder))

        step("Save the script of the README as savings.py")
        script = README.read_text("utf-8").partition("```python\n")[2].partition("```")[0]
        Path("savings.py").write_text(script, "utf-8")
        print(script.partition("if __name__")[0].strip(), flush=True)

        step("Start a replica of the class, then two that join it")
        first = Replica(stack, folder / "1.log")
        replicas = [first]
        replicas += [Replica(stack, folder / f"{n}.log", "-b", first.address) for n in (2, 3)]
        addresses = ",".join(replica.address for replica in replicas)
        show("status", "-b", addresses)

        step("Call an account, kill the leader, and call the account again")
        console = Console()
        console.run(
            "import concoord",
            "from savings import Account",
            f'db = concoord.open("{addresses}", Account)',
            'alice = db.get(Account, "alice")',
            "alice.add(100)",
        )
        led = leader(addresses)
        victim = next(replica for replica in replicas if replica.address == led)
        print(f"$ kill -9 {victim.process.pid}    # the leader of the three replicas", flush=True)
        victim.process.kill()
        victim.process.wait()
        start = time.monotonic()
        console.run("alice.add(100)")
        took = time.monotonic() - start
        console.run("db.close()")
        print(f"The first call after the kill took {took * 1000:.0f} ms.")

        step("See the new leader")
        survivor = next(replica for replica in replicas if replica is not victim)
        show("status", "-b", survivor.address)

        step("Stop the other replicas")
    print(
        f"""
{BOLD}Try next{PLAIN}
  source target/demo/venv/bin/activate
  python savings.py         # after you have saved the script of the README
  less docs/tutorial.md     # a class of your own, in a folder and on three replicas

This build is not optimized, and lacks `concoord dev`, the gateway, DNS and etcd's API.
`pip install .` builds all of ConCoord."""
    )


if __name__ == "__main__":
    main()
