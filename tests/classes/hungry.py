"""A class whose methods pretend to take all memory."""

from __future__ import annotations

import os

import concoord


class Hungry:
    def __init__(self) -> None:
        self.steps = 0

    def step(self) -> int:
        self.steps += 1
        return self.steps

    def eat(self) -> None:
        self.steps += 1
        self.look()

    def eat_later(self) -> None:
        concoord.call_later(0.2, "eat")

    @concoord.readonly
    def look(self) -> None:
        print(f"worker {os.getpid()} is hungry", flush=True)  # concoord: ignore
        while True:
            pass

    def wait_while(self, path: str) -> None:
        print(f"worker {os.getpid()} waits", flush=True)  # concoord: ignore
        while os.path.exists(path):  # concoord: ignore
            pass
        self.steps += 1

    @concoord.readonly
    def pid(self) -> int:
        return os.getpid()  # concoord: ignore
