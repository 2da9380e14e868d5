"""Converts between the fuzzer's folder of inputs, and one file with a line of hex for each input.

corpus.py pack FOLDER FILE
corpus.py unpack FILE FOLDER
"""

import hashlib
import sys
from pathlib import Path


def pack(folder: Path, file: Path) -> None:
    """Replace the file. Its lines are sorted, so a diff shows only the changed inputs."""
    file.write_text("".join(sorted({f"{each.read_bytes().hex()}\n" for each in folder.iterdir()})))


def unpack(file: Path, folder: Path) -> None:
    """Add the inputs to the folder, under the names that the fuzzer gives them."""
    folder.mkdir(parents=True, exist_ok=True)
    for data in map(bytes.fromhex, file.read_text().splitlines()):
        (folder / hashlib.sha1(data, usedforsecurity=False).hexdigest()).write_bytes(data)


if __name__ == "__main__":
    command, source, target = sys.argv[1:]
    {"pack": pack, "unpack": unpack}[command](Path(source), Path(target))
