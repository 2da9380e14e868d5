"""A class that shows what arrives in its methods, and hands values out in every way."""

import concoord


@concoord.recorded
class Mirror:
    def __init__(self) -> None:
        self.calls = 0

    def describe(self, *args, **kwargs) -> str:
        self.calls += 1
        return repr((args, kwargs, self.calls))

    def spell(self, value) -> str:
        return repr(value)

    def publish(self, value):
        concoord.emit(value)
        return value

    def fail(self, value) -> None:
        raise ValueError(value)

    @concoord.readonly
    def double(self, ints: int) -> int:
        return 2 * ints

    @concoord.readonly
    def count(self, words: list[str]) -> dict[str, int]:
        return dict.fromkeys(words, 2**64)
