"""The classes of the benchmark `saving`. One call of theirs stores many megabytes."""

import resource

import concoord

TEXT_BYTES = 100_000
ROW_BYTES = 280


class Part:
    """An object with one long string. The shape `objects` creates many of them."""

    def fill(self, number: int) -> None:
        """Store a text."""
        self.text = text(number)


class Hooked:
    """A value with a `__setstate__`, so that loading it runs user code."""

    def __init__(self, texts: list[str]) -> None:
        """Keep the texts."""
        self.texts = texts

    def __setstate__(self, state: dict) -> None:
        """Restore the attributes, as pickle would without this method."""
        self.__dict__.update(state)


class Heavy:
    """Stores data in one of several shapes."""

    @concoord.atomic
    def store(self, shape: str, size: int) -> float:
        """Store about `size` bytes in a shape. Return the worker's peak memory so far, in MiB."""
        numbers = range(size // TEXT_BYTES)
        if shape == "items":
            self.data = concoord.SortedDict()
            for number in numbers:
                self.data[number] = text(number)
        elif shape == "objects":
            for number in numbers:
                concoord.get(Part, str(number)).fill(number)
        elif shape == "texts":
            self.data = list(map(text, numbers))
        elif shape == "hooked":
            self.data = Hooked(list(map(text, numbers)))
        else:
            self.data = [{"id": it, "name": str(it)} for it in range(size // ROW_BYTES)]
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024

    def touch(self) -> None:
        """Make a small change, so that the next backup has to save the object again."""
        self.is_touched = True


def text(number: int) -> str:
    """Return a long string that differs for each number, so that no two share memory."""
    return str(number).ljust(TEXT_BYTES)
