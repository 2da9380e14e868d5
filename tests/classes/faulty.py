"""Classes with faulty methods."""

from __future__ import annotations

import os

import concoord


class Faulty:
    def __init__(self) -> None:
        self.steps = 0

    def step(self) -> int:
        self.steps += 1
        return self.steps

    def fail(self) -> None:
        self.steps += 1
        raise KeyError("a stone", self.steps)

    def loop_forever(self) -> None:
        self.steps += 1
        while True:
            pass

    def abort(self) -> None:
        self.steps += 1
        os.abort()

    def return_function(self) -> object:
        self.steps += 1
        return {"by": [self.steps, lambda: None]}


class WronglyReadOnly:
    def __init__(self) -> None:
        self.count = 0

    @concoord.readonly
    def get(self) -> int:
        return self.count

    @concoord.readonly
    def increment(self) -> int:
        self.count += 1  # concoord: ignore
        return self.count


class Unsavable:
    def __init__(self) -> None:
        self.function: object = None

    def store_lambda(self) -> None:
        self.function = lambda: self  # concoord: ignore

    def repair(self) -> None:
        self.function = None
