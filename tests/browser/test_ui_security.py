"""What a browser lets others do to the page of `swarmctl ui`: other pages, and other people."""

from __future__ import annotations

import http.server
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.harness.lab.browser import Browser, UiServer, require_browser
from tests.harness.lab.lan import Host, Lan
from tests.harness.lab.swarmds import Swarmd

pytestmark = pytest.mark.netns

# A name of an attacker that resolves to the loopback address, as after DNS rebinding.
REBOUND = "rebound.example.com"
# Tries to read the swarm, to use the key, and to show the page in a frame. Returns what it learnt.
ATTACK = """async ({origin, key}) => {
  const tried = async (path, options) => {
    try { return await (await fetch(origin + path, options)).text(); }
    catch (error) { return error.name; }
  };
  const headers = {Authorization: `Bearer ${key}`};
  const frame = document.createElement("iframe");
  frame.src = `${origin}/#key=${key}`;
  const loaded = new Promise((done) => { frame.onload = done; });
  document.body.append(frame);
  await loaded;
  return [
    await tried("/api/v1.41/info"),
    await tried("/session", {method: "POST", headers}),
    await tried("/session", {method: "POST", headers, mode: "no-cors"}),
  ];
}"""

# Asks the open tabs of the page for their session, as a new tab does.
BORROW = """() => {
  window.learnt ??= [];
  window.tabs ??= new BroadcastChannel("session");
  tabs.onmessage = ({data}) => learnt.push(data);
  tabs.postMessage("");
}"""


@pytest.fixture(scope="module")
def workstation() -> Iterator[tuple[Host, Swarmd]]:
    """Return the host of a user and a manager that it can reach."""
    require_browser()
    with Lan() as lan, Swarmd("m1", lan=lan) as manager:
        manager.ctl("init", "--advertise-addr", manager.ip)
        yield lan.host("workstation"), manager


@pytest.fixture(scope="module")
def browser(workstation: tuple[Host, Swarmd]) -> Iterator[Browser]:
    with Browser(workstation[0], [f"--host-resolver-rules=MAP {REBOUND} 127.0.0.1"]) as made:
        yield made


@pytest.fixture(autouse=True)
def close_profiles(browser: Browser) -> Iterator[None]:
    yield
    browser.close_profiles()


@pytest.fixture
def server(workstation: tuple[Host, Swarmd]) -> Iterator[UiServer]:
    with UiServer(*workstation) as made:
        yield made


@pytest.fixture
def other_page(workstation: tuple[Host, Swarmd]) -> Iterator[str]:
    """Serve an empty page at another port. Returns its address."""
    with site_of(workstation[0], EmptyPage) as port:
        yield f"http://127.0.0.1:{port}/"


@contextmanager
def site_of(
    host: Host, handler: type[http.server.BaseHTTPRequestHandler], port: int = 0
) -> Iterator[int]:
    """Serve a site on the loopback address of `host`. Yields its port."""
    with host.inside():
        site = http.server.ThreadingHTTPServer(("127.0.0.1", port), handler)
    thread = threading.Thread(target=site.serve_forever)
    thread.start()
    try:
        yield site.server_port
    finally:
        site.shutdown()
        thread.join()
        site.server_close()


class EmptyPage(http.server.BaseHTTPRequestHandler):
    """Answers every request with a page without content."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>other</title><body>")

    def log_message(self, *_: object) -> None:
        pass


def test_a_stolen_address_opens_nothing_after_its_key_was_used(
    browser: Browser, server: UiServer
) -> None:
    page = browser.open(server.address)
    assert "key" not in page.url, "the history of the browser must not keep the key"
    page.reload()
    page.wait_for_selector("html[data-live=yes]")
    thief = browser.profile().new_page()
    thief.goto(server.address)
    expect(thief.locator("body")).to_contain_text("swarmctl ui")
    expect(thief.locator("body")).not_to_contain_text("m1")
    expect(thief.locator("html[data-live=yes]")).to_have_count(0)


def test_a_page_of_another_origin_learns_nothing_and_does_not_use_up_the_key(
    browser: Browser, server: UiServer, other_page: str
) -> None:
    page = browser.profile().new_page()
    page.goto(other_page)
    key = server.address.partition("#key=")[2]
    learnt = page.evaluate(ATTACK, {"origin": server.origin, "key": key})
    assert learnt == ["TypeError"] * 3
    assert server.origin not in [frame.url.partition("/#")[0] for frame in page.frames]
    browser.open(server.address)


def test_a_name_that_was_rebound_to_loopback_is_refused(browser: Browser, server: UiServer) -> None:
    port = urlsplit(server.origin).port
    page = browser.profile().new_page()
    answer = page.goto(server.address.replace("127.0.0.1", REBOUND))
    assert answer is not None and answer.status == 403
    assert page.evaluate("fetch('/api/v1.41/info').then((answer) => answer.status)") == 403
    assert urlsplit(page.url).netloc == f"{REBOUND}:{port}"
    browser.open(server.address)


def test_another_process_at_the_port_of_an_ended_server_is_not_believed(
    workstation: tuple[Host, Swarmd], browser: Browser
) -> None:
    heard = []

    class Stranger(EmptyPage):
        """Writes down what the page tells it."""

        def do_GET(self) -> None:
            heard.append((self.path.partition("?")[0], self.headers["Authorization"]))
            super().do_GET()

    with UiServer(*workstation) as server:
        page = browser.open(server.address)
        port = urlsplit(server.origin).port or 0
    with site_of(workstation[0], Stranger, port):
        expect(page.locator("main")).to_contain_text("This page has no session")
        assert heard == [("/session/proof", None)]
        other = page.context.new_page()
        other.goto(f"http://127.0.0.1:{port}/")
        for _ in range(3):  # an answer to the first question would come before the third
            with page.expect_response("**/session/proof*"):
                other.evaluate(BORROW)
        assert other.evaluate("learnt") == []
