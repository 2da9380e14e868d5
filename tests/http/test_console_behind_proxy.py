"""The console behind nginx, which ends TLS and serves the gateway under a path."""

import contextlib
import subprocess

import pytest
from playwright.sync_api import expect
from support.browser import console, form_of, gateway, panel, rows
from support.needs import require
from support.servers import accepts, reserved_port, running
from support.waiting import until

pytestmark = pytest.mark.long

CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate certificate.pem;
        ssl_certificate_key key.pem;
        location /data/ {{ proxy_pass {gateway}/; }}
    }}
}}
"""


@contextlib.contextmanager
def nginx(folder, gateway_url):
    require("nginx", "openssl")
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem"
    subprocess.run([*request.split(), "-out", "certificate.pem"], cwd=folder, check=True)
    with reserved_port() as port:
        (folder / "nginx.conf").write_text(CONFIGURATION.format(port=port, gateway=gateway_url))
        command = ["nginx", "-p", folder, "-e", "stderr", "-c", "nginx.conf"]
        with running(command):
            until(lambda: accepts(port))
            yield f"https://127.0.0.1:{port}/data/"


def test_form_takes_the_notation_of_the_history_behind_a_proxy_with_tls(cluster, tmp_path):
    cluster.start("console_sales.Box")
    with contextlib.ExitStack() as stack:
        api = stack.enter_context(gateway(cluster.bootstrap))
        with nginx(tmp_path, api.url) as url, console(url, ignore_https_errors=True) as page:
            page.goto(f"{url}#/object?class=Box&name=a/b")
            page.keyboard.type(f"{api.token}\n")
            form = form_of(page, "put(")
            form.get_by_label("content").fill("['gift', False, '']")
            call = "put(content=['gift', False, ''])"
            expect(form.locator(".call")).to_have_text(call)
            page.keyboard.press("Enter")
            expect(rows(panel(page, "History")).first).to_contain_text(f"{call} → 1")
            page.reload()
            expect(panel(page, "State")).to_contain_text("gift")

            # Without its gateway, nginx answers with a page of its own.
            stack.close()
            expect(page.locator("#health")).to_have_text("No gateway")
