"""Hosted classes whose indexes an earlier release has filled without the objects with `None`."""

import concoord


class Customer:
    def touch(self):
        pass


class Order:
    __concoord_needs__ = (Customer,)
    by_customer = concoord.Index("customer", "shipped", references=Customer)
    by_receipt = concoord.Index("customer", "receipt", unique=True, references=Customer)
    by_rank = concoord.Index("customer", "shipped", "rank", references=Customer)

    def __init__(self):
        self.customer = self.shipped = self.receipt = self.rank = None
        self.migrations = 0

    def set(self, fields):
        vars(self).update(fields)

    def scribble(self):
        self.pages = (page for page in ())

    @concoord.readonly
    def count(self):
        return self.migrations

    def __concoord_migrate__(self):
        self.migrations += 1
