"""A hosted class for the soak test. Its sets and models may be equal but pickle differently."""

from __future__ import annotations

import pydantic


class Label(pydantic.BaseModel):
    text: str
    words: set[str]


class Box:
    def __init__(self) -> None:
        self.numbers: set[int] = set()
        self.labels: dict[int, Label] = {}

    def put(self, number: int) -> None:
        self.numbers ^= {number % 97, number % 89}
        words = {str(it) for it in self.numbers}
        self.labels[number % 5] = Label(text=str(number), words=words)
