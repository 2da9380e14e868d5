"""A payment provider for trying out the example. It charges nobody."""

import http.server
import json


class Provider(http.server.ThreadingHTTPServer):
    """Accepts charges on 127.0.0.1, and ignores repeated ones."""

    def __init__(self, port=0):
        """Listen on a port, by default on a free one."""
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/charges"
        self.charges = {}  # by idempotency key

    def charge(self, idempotency_key, charge):
        """Record a charge, and return its receipt. Return None for more than 100 dollars."""
        if charge["cents"] > 10_000:
            return None
        self.charges.setdefault(idempotency_key, charge)
        return f"receipt {list(self.charges).index(idempotency_key)}"


class Handler(http.server.BaseHTTPRequestHandler):
    """Passes each request to the provider."""

    def do_POST(self):
        """Answer a charge."""
        charge = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        receipt = self.server.charge(self.headers["Idempotency-Key"], charge)
        self.send_response(200 if receipt else 402)
        self.end_headers()
        self.wfile.write(json.dumps({"receipt": receipt}).encode())


if __name__ == "__main__":
    Provider(8001).serve_forever()
