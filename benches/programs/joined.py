"""The classes and the data for the part `joins` of the benchmark `pages`.

Each row of a page needs several objects, as the row of a SQL query with joins needs several tables.
The functions that generate the data return the rows of those tables.
"""

import random
from datetime import datetime, timedelta

from blogging import AUTHORS, START, draft
from pydantic import BaseModel

import concoord

FOLLOWED = 10
"""How many users each user follows."""

FAVORITES_MAX = 10
COMMENTS = 200
"""How many comments each of the first `DISCUSSED` posts has."""

DISCUSSED = 10


class Profile(BaseModel):
    """What a page shows of a user."""

    username: str
    bio: str
    image: str
    following: bool


class Summary(BaseModel):
    """What a page shows of a post."""

    title: str
    description: str
    created: datetime
    tags: list[str]
    favorites: int
    favorited: bool
    author: Profile


class Remark(BaseModel):
    """What a page shows of a comment."""

    number: int
    created: datetime
    body: str
    author: Profile


def user(number: int) -> tuple[str, str, str]:
    """Return the name, the biography and the image of a user."""
    name = f"author{number}"
    return name, f"The life of {name}. " * 3, f"https://example.com/{name}.png"


def follows(number: int) -> list[tuple[str, str]]:
    """Return pairs of this user and an author whom the user follows."""
    return [(f"author{number}", it) for it in _some(FOLLOWED, number)]


def favorites(number: int) -> list[tuple[int, str]]:
    """Return pairs of this post and a user who likes it."""
    return [(number, it) for it in _some(number % FAVORITES_MAX, number)]


def comments(number: int) -> list[tuple[int, int, str, datetime, str]]:
    """Return the number, the post, the author, the time and the text of each comment on a post."""
    authors = _some(COMMENTS, number) if number < DISCUSSED else []
    return [
        (number * COMMENTS + at, number, author, START + timedelta(seconds=at), "A remark. " * 10)
        for at, author in enumerate(authors)
    ]


def _some(count: int, seed: int) -> list[str]:
    rng = random.Random(seed)  # noqa: S311 - no secret
    return [f"author{it}" for it in rng.sample(range(AUTHORS), count)]


class User:
    """A user, who may write posts and comments."""

    def __init__(self, username: str, bio: str, image: str) -> None:
        """Store a row of `users`."""
        self.username = username
        self.bio = bio
        self.image = image

    @concoord.readonly
    def profile(self, viewer: str) -> Profile:
        """Return what `viewer` sees of this user."""
        following = concoord.exists(concoord.get(Follow, f"{viewer}/{self.username}"))
        return Profile(username=self.username, bio=self.bio, image=self.image, following=following)


class Follow:
    """Says that a user follows an author. Its name is `USER/AUTHOR`."""

    def __init__(self, username: str, author: str) -> None:
        """Store a row of `follows`."""
        self.username = username
        self.author = author


class Favorite:
    """Says that a user likes a post. Its name is `POST/USER`."""

    by_post = concoord.Index("post")

    def __init__(self, post: int, username: str) -> None:
        """Store a row of `favorites`."""
        self.post = post
        self.username = username


class Post:
    """An article of the blog."""

    by_time = concoord.Index("created")

    def __init__(self, number: int) -> None:
        """Store the draft with this number."""
        row = draft(number)
        self.number, self.author, self.created, self.tags = row[:4]
        self.title, self.description, self.body = row[4:]

    @concoord.readonly
    def summary(self, viewer: str) -> Summary:
        """Return what `viewer` sees of this post in a list."""
        return Summary(
            title=self.title,
            description=self.description,
            created=self.created,
            tags=self.tags,
            favorites=concoord.count(Favorite.by_post, self.number),
            favorited=concoord.exists(concoord.get(Favorite, f"{self.number}/{viewer}")),
            author=concoord.get(User, self.author).profile(viewer),
        )


class Comment:
    """A comment on a post."""

    by_post = concoord.Index("post", "created")

    def __init__(self, number: int, post: int, author: str, created: datetime, body: str) -> None:
        """Store a row of `comments`."""
        self.number = number
        self.post = post
        self.author = author
        self.created = created
        self.body = body

    @concoord.readonly
    def remark(self, viewer: str) -> Remark:
        """Return what `viewer` sees of this comment."""
        author = concoord.get(User, self.author).profile(viewer)
        return Remark(number=self.number, created=self.created, body=self.body, author=author)


class Loader:
    """Creates the objects of all other classes."""

    __concoord_needs__ = (User, Follow, Favorite, Post, Comment)

    @concoord.atomic
    def load_users(self, start: int, stop: int) -> None:
        """Create the users from `start` up to `stop`, and note whom they follow."""
        for number in range(start, stop):
            concoord.create(concoord.get(User, f"author{number}"), *user(number))
            for row in follows(number):
                concoord.create(concoord.get(Follow, "/".join(row)), *row)

    @concoord.atomic
    def load_posts(self, start: int, stop: int) -> None:
        """Create the posts from `start` up to `stop`, with their favorites and comments."""
        for number in range(start, stop):
            concoord.create(concoord.get(Post, number), number)
            for _, username in favorites(number):
                concoord.create(concoord.get(Favorite, f"{number}/{username}"), number, username)
            for row in comments(number):
                concoord.create(concoord.get(Comment, row[0]), *row)
