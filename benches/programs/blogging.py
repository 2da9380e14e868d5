"""The classes of the benchmark `pages`, and its data."""

import random
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import concoord

AUTHORS = 1000
PROLIFIC = 20
"""A fifth of the articles go to this many authors. The rest are spread over all authors."""

TAGS = [f"tag{it}" for it in range(100)]
START = datetime(2020, 1, 1, tzinfo=UTC)


class Draft(NamedTuple):
    """The data of one article, which ConCoord and PostgreSQL both get."""

    number: int
    author: str
    created: datetime
    tags: list[str]
    title: str
    description: str
    body: str


def draft(number: int) -> Draft:
    """Generate an article from its number alone. Tags with low numbers are the most common."""
    rng = random.Random(number)  # noqa: S311 - no secret
    author = rng.randrange(PROLIFIC if rng.random() < 0.2 else AUTHORS)
    tags: set[str] = set()
    while len(tags) < 3:
        tags.add(TAGS[int(len(TAGS) * rng.random() ** 2)])
    created = START + timedelta(minutes=number)
    texts = f"Article {number}", "A description. " * 5, "A sentence of the body. " * 40
    return Draft(number, f"author{author}", created, sorted(tags), *texts)


class Author:
    """An author. Articles refer to their author, and are removed together with it."""

    def __init__(self) -> None:
        """Start without visits."""
        self.visits = 0

    def visit(self) -> None:
        """Count a visit. The part `cascade` uses this as its write."""
        self.visits += 1

    @concoord.atomic
    def join_all(self) -> None:
        """Create all authors."""
        for number in range(AUTHORS):
            concoord.create(concoord.get(Author, f"author{number}"))


class Article:
    """One article. It corresponds to a row of the table `articles` in PostgreSQL."""

    by_time = concoord.Index("created")
    by_author = concoord.Index("author", "created", references=Author, on_remove="cascade")
    by_tag = concoord.Index(concoord.each("tags"), "created")

    def __init__(self) -> None:
        """Start empty. While the attributes are `None`, no index lists the article."""
        self.author = self.created = None
        self.tags: list[str] = []
        self.title = self.description = self.body = ""

    def publish(self, number: int, author: str | None) -> None:
        """Fill the article from the draft with this number. `author` overrides its author."""
        values = draft(number)._asdict()
        del values["number"]
        vars(self).update(values, author=author or values["author"])

    @concoord.readonly
    def summary(self, viewer: str) -> tuple:
        """Return the fields that a list page shows of this article to `viewer`."""
        is_own = viewer == self.author
        return self.title, self.description, self.author, self.created, self.tags, is_own


class Loader:
    """Creates articles."""

    __concoord_needs__ = (Article,)

    @concoord.atomic
    def load(self, start: int, stop: int, author: str | None = None) -> None:
        """Create the articles with the numbers from `start` up to `stop`."""
        for number in range(start, stop):
            concoord.get(Article, number).publish(number, author)
