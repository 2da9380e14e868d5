"""Hosted classes for the searches that must find every row, and each only once."""

import concoord


class Sender:
    def touch(self):
        pass


@concoord.atomic
class Parcel:
    by_sender = concoord.Index("sender", "shipped", references=Sender)
    by_shipped = concoord.Index("sender", "shipped", keep_none=False, references=Sender)
    by_label = concoord.Index("sender", "label", unique=True, references=Sender)
    by_code = concoord.Index("code", unique=True)
    by_days = concoord.Index("days")
    by_tag = concoord.Index(concoord.each("tags"), "days")

    def __init__(self):
        self.sender = self.shipped = self.label = self.code = self.days = None
        self.tags = []

    def set(self, **fields):
        vars(self).update(fields)

    @concoord.readonly
    def shown(self):
        return self.days

    def delay(self):
        self.days += 30


@concoord.atomic
class Depot:
    __concoord_needs__ = Parcel, Sender

    def fill(self, count):
        for number in range(count):
            concoord.get(Parcel, number).set(days=number % 20, tags=["a", "b"][: 1 + number % 2])

    def delay_all(self):
        for row in concoord.find(Parcel.by_days):
            concoord.get(Parcel, row.name).delay()

    @concoord.readonly
    def count_of(self, sender):
        return concoord.count(Parcel.by_sender, sender)
