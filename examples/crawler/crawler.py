"""A web crawler that runs in any number of processes, on any number of hosts.

The processes share these objects:

- a `LockingQueue` of the URLs to fetch. If a process dies, its URL returns to the queue.
- a `Map` of the fetched pages, each with its title or its error.
- a `Lock` for each URL, since several pages may put the same URL into the queue.
- a `RateLimiter` with one key for each web server, so that all processes together stay polite.
"""

import argparse
import contextlib
import hashlib
import html.parser
import queue
import urllib.parse
import urllib.request

import concoord
from concoord.proxy.lock import Lock
from concoord.proxy.lockingqueue import LockingQueue
from concoord.proxy.map import Map
from concoord.proxy.ratelimiter import RateLimiter

PAGE_BYTES_MAX = 1_000_000
FETCH_SECONDS_MAX = 10


class Page(html.parser.HTMLParser):
    """The title of a page, and its links to the same server."""

    def __init__(self, url: str, text: str) -> None:
        """Parse the text of the page at `url`."""
        super().__init__()
        self.url = url
        self.title = ""
        self.links: set[str] = set()
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        """Collect a link. Ignore invalid ones."""
        if tag == "a" and (target := dict(attrs).get("href")):
            with contextlib.suppress(ValueError):
                link, _ = urllib.parse.urldefrag(urllib.parse.urljoin(self.url, target))
                if server_of(link) == server_of(self.url):
                    self.links.add(link)

    def handle_data(self, data: str) -> None:
        """Collect the title."""
        if self.lasttag == "title":
            self.title = self.title or data.strip()


def server_of(url: str) -> str:
    """Return scheme, host and port of a URL."""
    parts = urllib.parse.urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}"


def fetch(url: str) -> tuple[str, set[str]]:
    """Return the title and the links of a page, or its error and no links."""
    try:
        with urllib.request.urlopen(url, timeout=FETCH_SECONDS_MAX) as response:
            page = Page(url, response.read(PAGE_BYTES_MAX).decode(errors="replace"))
    except Exception as error:
        # Otherwise the URL would return to the queue, and end one process after the other.
        return f"failed: {error}", set()
    return page.title, page.links


class Crawl:
    """The shared state of one crawl."""

    def __init__(self, session: concoord.Session, name: str, rate: float) -> None:
        """Use the crawl with this name. Fetch at most `rate` pages a second from each server."""
        self.session = session
        self.urls = LockingQueue(session=session, name=f"crawler/{name}/urls")
        self.pages = Map(session=session, name=f"crawler/{name}/pages")
        self.servers = RateLimiter(session=session, name="crawler/servers", rate=rate)

    def run(self) -> None:
        """Fetch pages until no process has any left."""
        # `len` includes the URLs that other processes work on: their pages may have more links.
        while len(self.urls):
            try:
                token, url = self.urls.get(timeout=1)
            except queue.Empty:
                continue
            # A name has a limited length, and a URL has none.
            name = f"crawler/{hashlib.sha256(url.encode()).hexdigest()}"
            with Lock(session=self.session, name=name):
                if url not in self.pages:
                    self.visit(url)
            self.urls.consume(token)

    def visit(self, url: str) -> None:
        """Fetch a page and queue its links."""
        self.servers.acquire(server_of(url))
        title, links = fetch(url)
        # Queue the links first. If this process dies in between, the page is fetched again, and no
        # link is lost.
        self.urls.put_all(sorted(link for link in links if link not in self.pages))
        self.pages.put(url, title)
        print(url, title, flush=True)


def main() -> None:
    """Start a crawl, or help with one that is running."""
    parser = argparse.ArgumentParser(description="Crawl a web site together with other processes.")
    parser.add_argument("url", help="the first page; processes for the same server work together")
    parser.add_argument("--rate", type=float, default=1, help="pages a second, for all processes")
    parser.add_argument("--cluster", default="127.0.0.1:14000", help="addresses of the replicas")
    arguments = parser.parse_args()

    crawl = Crawl(concoord.Session(arguments.cluster), server_of(arguments.url), arguments.rate)
    crawl.urls.put(arguments.url)
    crawl.run()
    print(f"done: {len(crawl.pages)} pages")


if __name__ == "__main__":
    main()
