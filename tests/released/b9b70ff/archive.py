"""The hosted classes in the data that commit b9b70ff writes. Both programs run them."""

import datetime
from dataclasses import dataclass

import concoord
from concoord.object.lock import Lock
from concoord.object.semaphore import Semaphore
from concoord.object.stack import Stack
from concoord.threadingobject.dlock import DLock


@dataclass(frozen=True)
class Paper:
    title: str
    day: datetime.date


class Archive:
    def __init__(self):
        self.papers, self.reminders, self.door = set(), 0, DLock()
        self.inbox, self.lock, self.seats = Stack(), Lock(), Semaphore(3)

    def add(self, title):
        self.papers.add(Paper(title, datetime.date(2012, 5, 1)))
        self.inbox.push(title)
        concoord.call_later(86400, "_remind")

    def _remind(self):
        self.reminders += 1

    def enter(self, _concoord_command):
        return self.door.acquire(_concoord_command)

    def show(self):
        papers = sorted((paper.title, paper.day) for paper in self.papers)
        return papers, self.inbox.get_stack(), self.lock.locked(), repr(self.seats), self.reminders


class Packed:
    def __init__(self):
        self.words = []

    def add(self, word):
        self.words.append(word)

    def show(self):
        return self.words

    def __concoord_snapshot__(self):
        return tuple(self.words)

    def __concoord_restore__(self, words):
        self.words = list(words)
