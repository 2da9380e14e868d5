"""A bucket of S3 in memory, which refuses requests as a test wishes. It checks no signatures."""

import contextlib
import http.server
import re
import threading
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape

MODIFIED = "2026-01-01T00:00:00Z"


class Request(http.server.BaseHTTPRequestHandler):
    def serve(self):
        bucket, url = self.server, urlsplit(self.path)
        self.key = unquote(url.path).removeprefix("/bucket").removeprefix("/")
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        bucket.key_ids.add(re.search(r"Credential=([^/]*)", self.headers["Authorization"])[1])
        if refusal := bucket.refusal(self):
            status, code = refusal
            self.answer(status, f"<Error><Code>{code}</Code></Error>".encode())
        elif self.command == "PUT":
            bucket.files[self.key] = self.body
            self.answer(200)
        elif self.command == "DELETE":
            bucket.files.pop(self.key, None)
            self.answer(204)
        elif not self.key:
            self.answer(200, bucket.listing(parse_qs(url.query)).encode())
        elif self.key in bucket.files:
            self.answer(200, bucket.files[self.key])
        else:
            self.answer(404)

    def answer(self, status, body=b""):
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = serve  # noqa: N815 - names of the base class


class Bucket(http.server.ThreadingHTTPServer):
    """Its name is `bucket`."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Request)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.files, self.key_ids = {}, set()
        self.refusal = lambda _request: None
        """Returns the status and the code for a request that must fail."""

    def listing(self, query):
        prefix = query.get("prefix", [""])[0]
        entries = set()
        for key, content in list(self.files.items()):
            if not key.startswith(prefix):
                continue
            folder, slash, _ = key.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                name = escape(prefix + folder)
                entries.add(f"<CommonPrefixes><Prefix>{name}/</Prefix></CommonPrefixes>")
            else:
                facts = f"<Size>{len(content)}</Size><LastModified>{MODIFIED}</LastModified>"
                entries.add(f"<Contents><Key>{escape(key)}</Key>{facts}</Contents>")
        return f"<ListBucketResult>{''.join(sorted(entries))}</ListBucketResult>"


@contextlib.contextmanager
def serving(tls=None):
    with Bucket(tls) as bucket:
        threading.Thread(target=bucket.serve_forever).start()
        try:
            yield bucket
        finally:
            bucket.shutdown()
