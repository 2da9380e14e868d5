"""Classes that have both `__iter__` and `__getitem__`."""

import concoord


class Cell:
    pass


class Sheet:
    """Its `__iter__` is for its own use, and yields values that can't be sent."""

    def __iter__(self):
        return iter([Cell(), Cell(), Cell()])

    @concoord.readonly
    def __getitem__(self, index):
        return range(3)[index]


class Shelf:
    """Its `__iter__` is not read-only."""

    def __iter__(self):
        return iter(range(3))

    @concoord.readonly
    def __getitem__(self, index):
        return range(3)[index]
