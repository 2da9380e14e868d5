"""Installs a wheel into a new environment, and tries it with `concoord dev` and with a folder."""

import signal
import subprocess
import sys
import tempfile
import time
import venv
from pathlib import Path

LIMIT_S = 60
README = Path(__file__).parents[2] / "README.md"
# Some of these modules are symbolic links in the repository.
IMPORT_OBJECTS = """
import importlib, pkgutil, concoord.proxy
for module in pkgutil.iter_modules(concoord.proxy.__path__):
    importlib.import_module(f"concoord.proxy.{module.name}")
    importlib.import_module(f"concoord.object.{module.name}")
"""


def main(wheel: Path, home: Path) -> None:
    """Try the wheel in the empty folder `home`, with no other program on the path."""
    programs = home / "env/bin"
    options = {"cwd": home, "env": {"HOME": str(home), "PATH": str(programs)}, "text": True}

    def python(*arguments: str) -> str:
        return subprocess.check_output([programs / "python", *arguments], **options)

    def dev(*arguments: str, call: str = "") -> str:
        """Start a cluster, and return the result of `call`, or else of the call that it prints."""
        command = [programs / "concoord", "dev", *arguments]
        cluster = subprocess.Popen(command, stdout=subprocess.PIPE, **options)
        try:
            assert "import concoord\n" in cluster.stdout, "`concoord dev` printed no program"
            connect, example = next(cluster.stdout), next(cluster.stdout)
            result = python("-c", f"import concoord\n{connect}print({call or example})")
        finally:
            cluster.send_signal(signal.SIGINT)
            cluster.communicate(timeout=LIMIT_S)
        assert cluster.returncode == 0, f"`concoord dev` ended with {cluster.returncode}"
        return result.strip()

    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"not finished after {LIMIT_S} s"))
    venv.create(programs.parent, symlinks=True, with_pip=True)
    signal.alarm(LIMIT_S)
    start = time.monotonic()
    python("-m", "pip", "install", "--no-index", str(wheel))
    assert dev() == "1"
    elapsed_s = time.monotonic() - start

    # The built-in counter is written in Rust. Only a Python class starts the worker.
    (home / "adder.py").write_text("class Adder:\n    def add(self, a, b):\n        return a + b\n")
    assert dev("adder.Adder", call="adder.add(2, 3)") == "5"
    # The first script of the README opens a folder, and its second run finds the data of the first.
    signal.alarm(LIMIT_S)
    script = README.read_text("utf-8").partition("```python\n")[2].partition("```")[0]
    (home / "savings.py").write_text(script)
    balances = [python("savings.py").strip() for _ in range(2)]
    assert balances == ["100", "200"], f"the script of the README has printed {balances}"

    python("-c", IMPORT_OBJECTS)
    # The build writes two of these stubs, and Git ignores them.
    stubs = {file.parent.name for file in programs.parent.glob("**/concoord/*/__init__.pyi")}
    assert stubs == {"aio", "object", "proxy"}, f"the wheel has stubs only for {stubs}"
    print(f"Python {sys.version.split()[0]}: install, start and first call took {elapsed_s:.1f} s")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(sys.argv[1]).resolve(), Path(folder))
