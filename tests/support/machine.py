"""A disposable machine with the ordinary users ann and bob, made of namespaces. Needs root."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import concoord
from support.needs import require

PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# The Python of the tests may be in root's home folder, so the users get that of the system.
SETUP = r"""
for folder in /run /home /root /opt /tmp /var/tmp /usr/local/bin; do
    mount -t tmpfs -o mode=755 machine $folder
done
chmod 1777 /tmp /var/tmp
cp -a /etc /run/etc && mount --bind /run/etc /etc
hostname localhost
ip link set lo up
for user in ann bob; do id $user >/dev/null 2>&1 || useradd --no-log-init $user; done
for user in ann bob; do install -d -o $user /home/$user; done
echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann
/usr/bin/python3 -m venv --without-pip /opt/concoord
cat >/usr/local/bin/concoord <<END
#!/opt/concoord/bin/python
from concoord._tools.main import main
raise SystemExit(main())
END
chmod 755 /usr/local/bin/concoord
echo /opt/concoord/lib/*/site-packages
exec cat
"""


class Machine(ExitStack):
    """Its processes and files disappear at the end of the `with` block."""

    def __init__(self) -> None:
        super().__init__()
        require("root", "sudo", "tcpdump", "dig", "ip", "nft", "/usr/bin/python3")
        unshare = ["unshare", "--mount", "--net", "--uts", "--pid", "--fork", "--mount-proc"]
        self._first = self._spawn([*unshare, "sh", "-ec", SETUP])
        packages = self._first.stdout.readline().strip()
        assert packages, "the set-up has failed"
        shutil.copytree(Path(concoord.__file__).parent, self.path(packages) / "concoord")
        self.run("root", "chmod -R a+rX /opt/concoord")

    def __exit__(self, *_: object) -> None:
        # When the first process ends, the kernel kills all others.
        self._first.stdin.close()
        super().__exit__(None, None, None)

    def path(self, inside: str) -> Path:
        """Return where this process finds a file of the machine."""
        return Path(f"/proc/{self._first.pid}/root{inside}")

    def run(self, user: str, line: str, *, host: str = "", stdin: str = "", code: int = 0) -> str:
        """Run a line of the shell, which must exit with `code`. Return all its output."""
        result = subprocess.run(
            self._command(user, line, host),
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={"PATH": PATH},
            check=False,
            timeout=60,
        )
        assert result.returncode == code, result.stdout
        return result.stdout

    def start(self, user: str, line: str, *, host: str = "", ready: str = "connected.") -> None:
        """Start a line of the shell. Its first line of output must contain `ready`."""
        assert ready in self.spawn(user, line, host=host).stdout.readline()

    def spawn(self, user: str, line: str, *, host: str = "") -> subprocess.Popen[str]:
        """Start a line of the shell, with pipes for its input and output."""
        return self._spawn(self._command(user, line, host))

    def _spawn(self, command: list[str]) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env={"PATH": PATH})
        return self.enter_context(process)

    def _command(self, user: str, line: str, host: str) -> list[str]:
        """Return the command that runs a line. `host` names a network namespace."""
        pid = self._first.pid
        home = "/root" if user == "root" else f"/home/{user}/{host}"
        return [
            *("nsenter", f"--target={pid}", "--mount", "--net", "--uts"),
            f"--pid=/proc/{pid}/ns/pid_for_children",
            *(("ip", "netns", "exec", host) if host else ()),
            *("setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"),
            *("env", f"--chdir={home}", f"HOME={home}", f"PATH=/opt/concoord/bin:{PATH}"),
            *("sh", "-ec", line),
        ]
