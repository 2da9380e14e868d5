"""Hosted classes with the indexes, items and early saves of cluster version 3.

Stored data of the releases has this file, so it never changes.
"""

import random

from notepad import Notepad

import concoord


class Card:
    by_rank = concoord.Index("rank")

    def __init__(self):
        self.rank = None
        self.turns = 0

    def set_rank(self, rank):
        self.rank = rank

    def turn(self):
        self.turns += 1


class Deck(Notepad):
    def __init__(self):
        super().__init__()
        self.dealt = concoord.SortedDict()

    @concoord.atomic
    def deal(self, label):
        name = f"ranked {len(self.dealt)}"
        concoord.get(Card, name).set_rank(rank := random.random())
        self.dealt[rank] = name
        return self._answer(label, self.ranking())

    @concoord.atomic
    def turn_cards(self, label, start, stop):
        for number in range(start, stop):
            concoord.get(Card, str(number)).turn()
        return self._answer(label, stop)

    @concoord.readonly
    def ranking(self):
        """Return the names of the dealt cards by the index, and by the items."""
        return [it.name for it in concoord.find(Card.by_rank)], list(self.dealt.values())
