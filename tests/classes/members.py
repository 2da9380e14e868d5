"""Classes for the tests of names, keys, `SortedDict.append` and cascades."""

import copy

import numpy as np

import concoord


class Member:
    def __init__(self, name="nobody"):
        self.name = name

    @concoord.atomic
    def invite(self, number, name):
        return concoord.get(Member, number, name=name).name

    @concoord.readonly
    def by_keywords(self, name):
        return concoord.get(cls=Member, name=name).name

    @concoord.readonly
    def name_of(self, number):
        return concoord.get(Member, np.int64(number)).name

    @concoord.atomic
    def remove_and_wait(self):
        concoord.remove(concoord.get(Member, "other"), wait=True)


class Note:
    by_member = concoord.Index("member", "score", references=Member, on_remove="cascade")

    def __init__(self, member, score=0):
        self.member = member
        self.score = score


class Remark:
    by_note = concoord.Index("note", references=Note, on_remove="cascade")

    def __init__(self, note):
        self.note = note


class Gauge:
    by_level = concoord.Index("level")

    def __init__(self):
        self.level = np.int64(3)


class Diary:
    def __init__(self):
        self.days = concoord.SortedDict()

    def append(self, text):
        return self.days.append(text)

    def put(self, key):
        self.days[key] = "put"

    def put_numpy(self, number):
        self.days[np.int64(number)] = "put"

    def delete(self, key):
        del self.days[key]

    def clear(self):
        self.days.clear()

    def copy(self):
        self.days = copy.deepcopy(self.days.copy())

    @concoord.atomic
    def append_and_fail(self):
        self.days.append("undone")
        raise ValueError

    @concoord.readonly
    def append_in_read(self):
        return self.days.append("read")  # concoord: ignore

    @concoord.readonly
    def items(self):
        return list(self.days.items())


class NewDiary(Diary):
    def __init__(self):
        super().__init__()
        self.delete(self.append("first"))
