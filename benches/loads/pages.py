"""Processor time for the list pages of a blog, beside PostgreSQL; 7 minutes.

There are 1,000 authors and 20,000 articles with three tags each. A page shows 20 summaries and the
total number of matches, for which one client makes two requests. One durable replica with its
worker is compared with one PostgreSQL server, which has prepared statements, a table of tags, and
an index for each sort order. Both have their default caches, and must return equal pages. Nothing
is written meanwhile. The systems take turns, and each figure is the median of the rounds.

The part `joins` reads pages whose rows need several objects: 20 summaries, each with its author's
profile, its number of favorites and two flags for the viewer, and 200 comments with their authors.
ConCoord's worker makes a pydantic model of each row. PostgreSQL answers one prepared query with
joins, and returns plain rows. The time of the clients is not counted.

The part `growth` reads pages by cursor and without totals, and compares the time with the time
among ten times as many articles. The part `cascade` removes an author with 100,000 articles from
three durable replicas, while a client reads and writes without a pause.
"""

import contextlib
import functools
import importlib.util
import random
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterable, Iterator
from statistics import median
from typing import Any, NamedTuple

from runner import builds, servers
from runner.builds import PYTHON, Build
from runner.rounds import Figures, alternate, medians
from runner.servers import FOLDER
from runner.tables import Rows, cell
from support.cluster import DURABLE
from support.processes import cpu_seconds

PAGE_ROWS = 20
LOADED = 500
"""While the data is loaded, one call creates this many articles."""

VIEWER = "author3"
VARIANTS = 10
"""Each kind of page is read with this many different tags or authors, in turn."""

SETTINGS = "--jit=off", "--random_page_cost=1.1"

SCHEMA = """
CREATE TABLE articles (id integer PRIMARY KEY, author text NOT NULL, created timestamptz NOT NULL,
    tags text[] NOT NULL, title text NOT NULL, description text NOT NULL, body text NOT NULL)
"""

INDEXES = """
CREATE TABLE tags AS SELECT unnest(tags) AS tag, created, id FROM articles;
CREATE UNIQUE INDEX ON tags (tag, created, id);
CREATE INDEX ON articles (created) INCLUDE (id);
CREATE INDEX ON articles (author, created) INCLUDE (id)
"""

SUMMARIES = """
SELECT title, description, author, articles.created, tags, author = %(viewer)s
FROM (SELECT id, created FROM {rows} ORDER BY created DESC OFFSET {offset} LIMIT 20) page
JOIN articles USING (id) ORDER BY page.created DESC
"""
"""The query for a page. The subquery lets PostgreSQL skip rows by reading only the index."""

JOINED_SCHEMA = """
CREATE TABLE users (username text PRIMARY KEY, bio text NOT NULL, image text NOT NULL);
CREATE TABLE follows (username text, author text, PRIMARY KEY (username, author));
CREATE TABLE favorites (article integer, username text, PRIMARY KEY (article, username));
CREATE TABLE comments (id integer PRIMARY KEY, article integer NOT NULL, author text NOT NULL,
    created timestamptz NOT NULL, body text NOT NULL);
CREATE INDEX ON comments (article, created)
"""

JOINED_SUMMARIES = """
SELECT title, description, articles.created, tags,
    (SELECT count(*) FROM favorites WHERE article = id),
    EXISTS (SELECT FROM favorites WHERE article = id AND username = %(viewer)s),
    users.username, bio, image, follows.author IS NOT NULL
FROM (SELECT id, created FROM articles ORDER BY created DESC OFFSET %(number)s * 20 LIMIT 20) page
JOIN articles USING (id)
JOIN users ON users.username = articles.author
LEFT JOIN follows ON follows.username = %(viewer)s AND follows.author = articles.author
ORDER BY page.created DESC
"""

JOINED_COMMENTS = """
SELECT id, created, body, users.username, bio, image, follows.author IS NOT NULL
FROM comments JOIN users ON users.username = comments.author
LEFT JOIN follows ON follows.username = %(viewer)s AND follows.author = comments.author
WHERE article = %(number)s ORDER BY created
"""


class Page(NamedTuple):
    """The filters and the offset of one list page that a reader of the blog requests."""

    authors: list[str] | None = None
    tag: str | None = None
    offset: int = 0


def pages(name: str, articles: int) -> list[Page]:
    """Return the variants of the kind of page with this name, for different tags or authors."""
    from blogging import AUTHORS, TAGS

    def followed(count: int, seed: int) -> list[str]:
        rng = random.Random(seed)  # noqa: S311 - no secret
        return [f"author{it}" for it in rng.sample(range(AUTHORS), count)]

    variant = {
        "the newest": lambda _: Page(),
        "one tag": lambda it: Page(tag=TAGS[it]),
        "a feed of 20 authors": lambda it: Page(followed(20, it)),
        "offset 10,000": lambda _: Page(offset=articles // 2),
        "tag and author": lambda it: Page([f"author{it}"], TAGS[0]),
        "a feed of 400 authors": lambda it: Page(followed(400, it)),
    }[name]
    return [variant(it) for it in range(VARIANTS)]


NAMES = (
    "the newest", "one tag", "a feed of 20 authors",
    "offset 10,000", "tag and author", "a feed of 400 authors",
)  # fmt: skip


class ConCoord:
    """The ConCoord side of the comparison: a session, and the process ids of the replicas."""

    def __init__(self, name: str, db: Any, pids: list[int]) -> None:
        """Create the authors."""
        from blogging import Author

        self.name, self.db, self.pids = name, db, pids
        db.get(Author, "author0").join_all()

    def load(self, count: int, author: str | None = None) -> None:
        """Create this many articles. With `author`, all of them get that author."""
        from blogging import Loader

        for start in range(0, count, LOADED):
            self.db.get(Loader).load(start, min(start + LOADED, count), author)

    def read(self, page: Page) -> tuple[list[Any], int]:
        """Return the summaries on a page, and the total number of matching articles."""
        search, where = self._search(page)
        return [it.result for it in self.find(page)], self.db.count(*search, where=where)

    def find(self, page: Page, after: str | None = None) -> list[Any]:
        """Return the rows of a page, from its offset or from the cursor `after`."""
        search, where = self._search(page)
        place = {"after": after} if after else {"offset": page.offset}
        summaries = {"call": "summary", "args": (VIEWER,)}
        rows = self.db.find(
            *search, where=where, reverse=True, limit=PAGE_ROWS, **place, **summaries
        )
        return list(rows)

    def _search(self, page: Page) -> tuple[tuple[Any, ...], list[Any]]:
        from blogging import Article

        from concoord import any_of

        by_tag = [(Article.by_tag, page.tag)] if page.tag else []
        if page.authors:
            return (Article.by_author, any_of(page.authors)), by_tag
        return by_tag[0] if by_tag else (Article.by_time,), []


class PostgreSQL:
    """The PostgreSQL side of the comparison: a connection, and the process id of the server."""

    name = "PostgreSQL"

    def __init__(self, connection: Any, pid: int, count: int) -> None:
        """Create the tables and indexes, with `count` articles."""
        from blogging import draft

        self._connection, self.pids = connection, [pid]
        connection.execute(SCHEMA)
        with connection.cursor().copy("COPY articles FROM STDIN") as copy:
            for number in range(count):
                copy.write_row(draft(number))
        for statement in INDEXES, "VACUUM ANALYZE", "CHECKPOINT":
            connection.execute(statement)

    def read(self, page: Page) -> tuple[list[Any], int]:
        """Return the summaries on a page, and the total number of matching articles."""
        if page.authors and page.tag:
            rows = (
                "articles JOIN tags USING (id, created) WHERE author = %(author)s AND tag = %(tag)s"
            )
        elif page.authors:
            rows = "articles WHERE author = ANY(%(authors)s)"
        else:
            rows = "tags WHERE tag = %(tag)s" if page.tag else "articles"
        values = page._asdict() | {"viewer": VIEWER, "author": page.authors and page.authors[0]}
        counting = f"SELECT count(*) FROM {rows}"  # noqa: S608 - our own texts
        summaries, [(total,)] = (
            self._connection.execute(it, values, prepare=True).fetchall()
            for it in (SUMMARIES.format(rows=rows, offset=page.offset), counting)
        )
        return summaries, total


class JoinedObjects:
    """The ConCoord side of the part `joins`."""

    name = "ConCoord"

    def __init__(self, db: Any, pids: list[int], count: int) -> None:
        """Create the users, and `count` posts."""
        from blogging import AUTHORS
        from joined import Loader

        self._db = db
        self.pids = pids
        for start in range(0, AUTHORS, LOADED):
            db.get(Loader).load_users(start, min(start + LOADED, AUTHORS))
        for start in range(0, count, LOADED):
            db.get(Loader).load_posts(start, min(start + LOADED, count))

    def summaries(self, number: int, viewer: str) -> list[tuple[Any, ...]]:
        """Return the page with this number from the list of the newest posts."""
        from joined import Post

        place = {"reverse": True, "offset": number * PAGE_ROWS, "limit": PAGE_ROWS}
        return _flat(self._db.find(Post.by_time, **place, call="summary", args=(viewer,)))

    def comments(self, number: int, viewer: str) -> list[tuple[Any, ...]]:
        """Return the comments on the post with this number."""
        from joined import Comment

        return _flat(self._db.find(Comment.by_post, number, call="remark", args=(viewer,)))


def _flat(rows: Iterable[Any]) -> list[tuple[Any, ...]]:
    """Return the fields of each result, followed by those of its author, as a query does."""
    fields = (list(vars(it.result).values()) for it in rows)
    return [(*own, *vars(author).values()) for *own, author in fields]


class JoinedTables:
    """The PostgreSQL side of the part `joins`. Its methods match those of `JoinedObjects`."""

    name = "PostgreSQL"

    def __init__(self, connection: Any, pid: int, count: int) -> None:
        """Create the tables and indexes, with `count` articles."""
        import joined
        from blogging import AUTHORS

        self._connection = connection
        self.pids = [pid]
        connection.execute(JOINED_SCHEMA)
        tables = {
            "users": [joined.user(it) for it in range(AUTHORS)],
            "follows": [row for it in range(AUTHORS) for row in joined.follows(it)],
            "favorites": [row for it in range(count) for row in joined.favorites(it)],
            "comments": [row for it in range(count) for row in joined.comments(it)],
        }
        for table, rows in tables.items():
            with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        # This adds the articles, and then analyzes all tables.
        PostgreSQL(connection, pid, count)

    def summaries(self, number: int, viewer: str) -> list[tuple[Any, ...]]:
        """Return the page with this number from the list of the newest articles."""
        return self._rows(JOINED_SUMMARIES, number=number, viewer=viewer)

    def comments(self, number: int, viewer: str) -> list[tuple[Any, ...]]:
        """Return the comments on the article with this number."""
        return self._rows(JOINED_COMMENTS, number=number, viewer=viewer)

    def _rows(self, query: str, **values: object) -> list[tuple[Any, ...]]:
        return self._connection.execute(query, values, prepare=True).fetchall()


JOINED_PAGES = {"20 summaries with joins": "summaries", "200 comments with authors": "comments"}
"""The pages of the part `joins`, and the methods that read them."""


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--parts", nargs="+", choices=PARTS, default=PARTS)
    add("--articles", type=int, default=20_000)
    add("--children", type=int, default=100_000)
    add("--plans", default="force_generic_plan", help="PostgreSQL's plan_cache_mode")
    add("--rounds", type=int, default=5)
    add("--seconds", type=float, default=1, help="how long each page is read")


def run(options: Namespace) -> Rows:
    build = builds.importable_package(options)
    if not importlib.util.find_spec("psycopg"):
        builds.install(build.python, "-m", "pip", "install", "--quiet", "psycopg[binary]>=3.2")
    for part in options.parts:
        yield from PARTS[part](build, options)


@contextlib.contextmanager
def session(
    class_name: str, build: Build, options: Namespace, replicas: int = 1
) -> Iterator[tuple[Any, list[int]]]:
    """Run durable replicas of a class. Yield a session, and the process ids of the replicas."""
    import concoord

    with (
        servers.replicas(
            build, class_name, DURABLE, count=replicas, disk=options.folder
        ) as cluster,
        concoord.Session(cluster.bootstrap, timeout=60) as db,
    ):
        yield db, servers.pids(cluster)


@contextlib.contextmanager
def running(name: str, build: Build, options: Namespace, replicas: int = 1) -> Iterator[ConCoord]:
    """Run durable replicas that host the blog, for the duration of a `with` block."""
    with session("blogging.Loader", build, options, replicas) as (db, pids):
        yield ConCoord(name, db, pids)


@contextlib.contextmanager
def postgresql(options: Namespace) -> Iterator[tuple[Any, int]]:
    """Run PostgreSQL. Yield a connection, and the process id of the server."""
    import psycopg

    settings = *SETTINGS, f"--plan_cache_mode={options.plans}"
    with (
        servers.postgresql(options.folder, *settings) as (place, pid),
        psycopg.connect(
            host=place.folder, user="bench", dbname="postgres", autocommit=True
        ) as connection,
    ):
        yield connection, pid


def cost(pids: list[int], reads: list[Callable[[], object]], seconds: float) -> Figures:
    """Repeat these reads for `seconds`. Return the servers' processor time per read."""
    before, end, count = cpu_seconds(pids), time.monotonic() + seconds, 0
    while time.monotonic() < end:
        for read in reads:
            read()
        count += len(reads)
    return {"ms": (cpu_seconds(pids) - before) / count * 1e3}


def compared(name: str, results: dict[str, list[Figures]]) -> dict[str, Any]:
    """Return a row with the figure of each system, and the ratio of the first to the second."""
    ratios = [
        one["ms"] / max(other["ms"], 1e-3) for one, other in zip(*results.values(), strict=True)
    ]
    figures = {f"{system}, ms": medians(rounds)["ms"] for system, rounds in results.items()}
    spread = f"{cell(min(ratios))} to {cell(max(ratios))}"
    return {"page": name, **figures, "ratio": median(ratios), "ratios of rounds": spread}


def against_postgresql(build: Build, options: Namespace) -> Rows:
    """Compare the time for each kind of page, including its total, with PostgreSQL's time."""
    with running("ConCoord", build, options) as ours, postgresql(options) as (connection, pid):
        ours.load(options.articles)
        theirs = PostgreSQL(connection, pid, options.articles)

        def measure(system: ConCoord | PostgreSQL, name: str) -> Figures:
            reads = [lambda it=it: system.read(it) for it in pages(name, options.articles)]
            return cost(system.pids, reads, options.seconds)

        for name in NAMES:
            if any(ours.read(it) != theirs.read(it) for it in pages(name, options.articles)):
                sys.exit(f"the systems differ in {name}")
        results = alternate(measure, [ours, theirs], NAMES, options.rounds, warm_ups=1)
        yield from (compared(name, results[name]) for name in NAMES)


def joins(build: Build, options: Namespace) -> Rows:
    """Compare the time for pages whose rows need several objects with PostgreSQL's time."""
    with session("joined.Loader", build, options) as started, postgresql(options) as connected:
        ours = JoinedObjects(*started, options.articles)
        theirs = JoinedTables(*connected, options.articles)

        def reads(system: JoinedObjects | JoinedTables, name: str) -> list[Callable[[], object]]:
            read = getattr(system, JOINED_PAGES[name])
            return [functools.partial(read, it, f"author{it}") for it in range(VARIANTS)]

        def measure(system: JoinedObjects | JoinedTables, name: str) -> Figures:
            return cost(system.pids, reads(system, name), options.seconds)

        for name in JOINED_PAGES:
            if [it() for it in reads(ours, name)] != [it() for it in reads(theirs, name)]:
                sys.exit(f"the systems differ in {name}")
        results = alternate(measure, [ours, theirs], JOINED_PAGES, options.rounds, warm_ups=1)
        yield from (compared(name, results[name]) for name in JOINED_PAGES)


def growth(build: Build, options: Namespace) -> Rows:
    """Compare the time for a page among the usual number of articles and ten times as many.

    Each page is read by a cursor, which points to the first row of that page.
    """
    sizes = {f"{it:,} articles": it for it in (10 * options.articles, options.articles)}
    with contextlib.ExitStack() as stack:
        systems = [stack.enter_context(running(name, build, options)) for name in sizes]
        for system in systems:
            system.load(sizes[system.name])

        def measure(system: ConCoord, name: str) -> Figures:
            firsts = [(it, system.find(it)[:1]) for it in pages(name, options.articles)]
            reads = [
                lambda it=it, row=row: system.find(it, row.cursor)
                for it, rows in firsts
                for row in rows
            ]
            return cost(system.pids, reads, options.seconds)

        results = alternate(measure, systems, NAMES, options.rounds, warm_ups=1)
        yield from (compared(name, results[name]) for name in NAMES)


def cascade(build: Build, options: Namespace) -> Rows:
    """Measure how long other calls wait while the removal of an author removes its articles."""
    from blogging import Article, Author

    import concoord

    with running("ConCoord", build, options, replicas=3) as ours:
        ours.load(options.children, "author1")
        waits = []

        def timed(call: Callable[[], object]) -> bool:
            before = time.monotonic()
            result = bool(call())
            waits.append(time.monotonic() - before)
            return result

        start = time.monotonic()
        concoord.remove(ours.db.get(Author, "author1"))
        while timed(lambda: ours.db.find(Article.by_author, "author1", limit=1)):
            timed(ours.db.get(Author, "author2").visit)
        yield {
            "children": options.children,
            "cascade, s": time.monotonic() - start,
            "other calls, median s": median(waits),
            "longest, s": max(waits),
        }


PARTS = {"pages": against_postgresql, "joins": joins, "growth": growth, "cascade": cascade}
