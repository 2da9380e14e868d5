"""A class with many objects, for `test_finding_objects.py`."""

import concoord


class Drawer:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)

    @concoord.atomic
    def create(self, names):
        for name in names:
            concoord.get(Drawer, name).add(name)

    @concoord.readonly
    def all(self):
        return self.items
