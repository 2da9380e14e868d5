"""A class that publishes whatever it is given."""

from __future__ import annotations

import dataclasses

import concoord


@dataclasses.dataclass
class Post:
    author: str
    likes: int


class Feed:
    def post(self, *values: object) -> None:
        for value in values:
            concoord.emit(value)

    def post_and_fail(self, value: object) -> None:
        concoord.emit(value)
        message = "refused"
        raise ValueError(message)
