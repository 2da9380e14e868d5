"""Crawls a site of 30 pages with three processes, and kills one of them during a fetch."""

import collections
import http.server
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from concoord.proxy.map import Map
from concoord.proxy.ratelimiter import RateLimiter

PAGES, RATE = 30, 20
CRAWLER = Path(__file__).with_name("crawler.py")


class Site(http.server.ThreadingHTTPServer):
    """Page n links to the first page and to 2n and 2n + 1. The first request of page 3 hangs."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests = collections.Counter()
        self.hangs = threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        page = int(self.path.removeprefix("/"))
        self.server.requests[page] += 1
        if page == 3 and not self.server.hangs.is_set():
            self.server.hangs.set()
            self.rfile.read()  # until the crawler is killed
        elif page > PAGES:
            self.send_error(404)
        else:
            links = ["/1#top", f"/{2 * page}", f"/{2 * page + 1}", "mailto:x", "http://["]
            anchors = "".join(f'<a href="{link}">' for link in links[: 1 if page > 15 else None])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"<title>Page {page}</title>{anchors}".encode())


@pytest.fixture
def site():
    with Site() as site:
        threading.Thread(target=site.serve_forever).start()
        yield site
        site.shutdown()


def test_each_page_is_fetched_once_and_that_of_a_dead_process_again(concoord_cluster_of, site):
    cluster = concoord_cluster_of(RateLimiter, options=["--session-timeout", "3"])
    command = [sys.executable, CRAWLER, f"{site.url}/1", f"--rate={RATE}"]
    command += ["--cluster", cluster.address]
    with subprocess.Popen(command) as first:
        assert site.hangs.wait(30)
        first.kill()
    start, before = time.monotonic(), site.requests.total()
    crawlers = [subprocess.Popen(command) for _ in range(3)]
    assert [crawler.wait() for crawler in crawlers] == [0, 0, 0]

    assert site.requests == {page: 2 if page == 3 else 1 for page in range(1, PAGES + 2)}
    assert site.requests.total() - before <= 1 + RATE * (time.monotonic() - start)
    with Map(cluster.address, name=f"crawler/{site.url}/pages") as pages:
        assert pages[f"{site.url}/{PAGES}"] == f"Page {PAGES}"
        assert "404" in pages[f"{site.url}/{PAGES + 1}"]
