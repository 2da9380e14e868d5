"""Objects of which one call creates or changes many megabytes."""

import resource

import concoord

TEXT_BYTES = 100_000
ROW_BYTES = 280


class Part:
    """One of many objects."""

    def fill(self, number: int) -> None:
        """Store a text."""
        self.text = text(number)


class Hooked:
    """A value that runs code when it is loaded."""

    def __init__(self, texts: list[str]) -> None:
        """Keep the texts."""
        self.texts = texts

    def __setstate__(self, state: dict) -> None:
        """Do what pickle would do."""
        self.__dict__.update(state)


class Heavy:
    """Stores data in one of several shapes."""

    @concoord.atomic
    def store(self, shape: str, size: int) -> float:
        """Store about so many bytes. Return the peak memory of the worker so far, in MiB."""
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
        """Change the object a little."""
        self.is_touched = True


def text(number: int) -> str:
    """Return a text that shares no memory with others."""
    return str(number).ljust(TEXT_BYTES)
