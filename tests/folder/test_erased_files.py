"""After an erasure, no file of the closed folder has a value of the object."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

import pytest
from passwords import Credentials, Diary, Member, Page
from support.waiting import until

import concoord

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PASSWORD = "hunter-7f3a9c"


@contextlib.contextmanager
def opened(folder: Path) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.open(folder, Member, Diary, Page)) as db:
        yield db
    until(lambda: not list(folder.glob("store-*-wal")))


def files_with_password(folder: Path) -> list[str]:
    files = (it for it in folder.rglob("*") if it.is_file())
    return [it.name for it in files if PASSWORD.encode() in it.read_bytes()]


@pytest.mark.long_after(1)
@pytest.mark.parametrize("reopens", [False, True])
def test_password_is_in_no_file_after_the_close(tmp_path: Path, reopens: bool) -> None:
    with contextlib.ExitStack() as stack:
        db = stack.enter_context(opened(tmp_path))
        db.get(Member, "bob").rename("Bob")
        ada = db.get(Member, "ada", password=PASSWORD)
        ada.keep(Credentials(user="ada", password=PASSWORD))
        ada.rename(PASSWORD)
        with pytest.raises(KeyError):
            ada.reject(PASSWORD)
        db.get(Diary, "ada").write("ada", PASSWORD, items=3000, pages=600)
        if reopens:
            stack.close()
            assert files_with_password(tmp_path)
            db = stack.enter_context(opened(tmp_path))
        assert concoord.remove(db.get(Member, "ada"), erase=True)
    assert files_with_password(tmp_path) == []
    with opened(tmp_path) as db:
        assert [it for it in db.objects(Member) if it] == ["bob"]
