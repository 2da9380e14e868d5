"""A small application with users and articles, for the tests of the web console."""

import uuid
from datetime import UTC, datetime

import concoord


class User:
    by_email = concoord.Index("email", unique=True)
    by_number = concoord.Index("number", unique=True)

    def __init__(self, email, number):
        self.email = email
        self.password_hash = "scrypt$1f2e"
        self.number = number
        self.bio = None
        self.notes = concoord.SortedDict()


@concoord.recorded
class Article:
    by_author = concoord.Index("author", "created", references=User, on_remove="cascade")
    by_tag = concoord.Index(concoord.each("tags"), "created")

    def __init__(self, author, title, tags):
        self.author = author
        self.created = datetime.now(UTC)
        self.tags = tags
        self.title = title
        self.body = 'It\'s a "long" story. ' * 30

    def edit(self, title):
        self.title = title
        return {"title": title, "body": self.body}


class Editor:
    __concoord_needs__ = (Article,)

    @concoord.atomic
    def fill(self):
        """Create two users with two articles each. Return the name of the last article."""
        for number, name in enumerate(["ada", "bob"], 41):
            author = str(uuid.uuid4())
            concoord.create(concoord.get(User, author), f"{name}@example.org", number)
            for topic in "tea", "gin":
                article = concoord.get(Article, last := str(uuid.uuid4()))
                concoord.create(article, author, f"{name} on {topic}", [topic, "drinks"])
        return last
