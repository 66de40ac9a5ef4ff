#!/usr/bin/env python3
"""The console page in a real browser: tests/deploy/console.py BINARY

Needs chromium and redis-cli on PATH, and the ports 17810 to 17812. Speaks the DevTools protocol over Chromium's pipe.
"""

import base64
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

PORT, HTTP_PORT, REPLICA_PORT = 17810, 17811, 17812
PASSWORD = "secret"
FILES = ["", "console.css", "console.js", "console.json"]
HOSTILE = "<img src=x onerror=alert(1)>"
CLI = ["redis-cli", "-p", str(PORT), "-a", PASSWORD, "--no-auth-warning"]


@contextlib.contextmanager
def running(*words, **options):
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        options = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, **options}
        process = subprocess.Popen([str(word) for word in words], cwd=folder, **options)
        try:
            yield process
        finally:
            process.terminate()
            process.wait()


def node(port, *options):
    return running(os.path.abspath(sys.argv[1]), "--port", port, "--save", "", "--requirepass", PASSWORD,
                   "--masterauth", PASSWORD, "--repl-diskless-sync-delay", 0, *options)


def cli(*words):
    return subprocess.run([*CLI, *words], capture_output=True, text=True).stdout.strip()


def wait(what, condition):
    deadline = time.monotonic() + 40
    while not condition():
        assert time.monotonic() < deadline, what
        time.sleep(0.2)
    print("ok:", what)


class Browser:
    def __init__(self, stack):
        flags = ["--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking",
                 "--disable-component-update", "--user-data-dir=.", "--remote-debugging-pipe"]
        flags += ["--no-sandbox"] * (os.geteuid() == 0)
        self.process = stack.enter_context(running("sh", "-c", 'exec chromium "$@" 3<&0 4>&1 >&2', "sh", *flags,
                                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
        self.input, self.session, self.errors = b"", {}, []
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Log.enable")
        self.call("Runtime.enable")

    def call(self, method, **params):
        self.process.stdin.write(json.dumps({"id": 1, "method": method, "params": params, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.input:
                chunk = self.process.stdout.read(1 << 16)
                assert chunk, "Chromium has ended"
                self.input += chunk
            message, self.input = self.input.split(b"\0", 1)
            message = json.loads(message)
            if "id" in message:
                assert "result" in message, message
                return message["result"]
            if message["method"] in ("Log.entryAdded", "Runtime.exceptionThrown"):
                self.errors.append(message)

    def value(self, expression):
        return self.call("Runtime.evaluate", expression=expression)["result"].get("value")

    def shows(self, selector, text):
        wait(f"{selector} shows {text}", lambda: text in (self.value(f"document.querySelector('{selector}')?.innerText") or ""))

    def resize(self, width, height):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)


def get(path, login=None):
    headers = {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()} if login else {}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return opener.open(urllib.request.Request(f"http://127.0.0.1:{HTTP_PORT}/{path}", headers=headers))
    except urllib.error.HTTPError as refusal:
        return refusal


def start_primary(stack, *options):
    primary = stack.enter_context(node(PORT, "--metrics-port", HTTP_PORT, "--metrics-console", "yes", *options))
    wait("the node answers", lambda: cli("PING") == "PONG")
    return primary


def check_http():
    for path in FILES:
        for login in (None, "default:wrong"):
            response = get(path, login)
            assert (response.status, response.read()) == (401, b""), path
    weight = sum(len(get(path, f"default:{PASSWORD}").read()) for path in FILES)
    assert 5000 < weight < 100_000
    assert "script-src 'self'" in get("", f"default:{PASSWORD}").headers["Content-Security-Policy"]
    cli("ACL", "SETUSER", "viewer", "on", ">word", "+info")
    limited = get("console.json", "viewer:word").read().decode()
    assert "NOPERM" in limited and HOSTILE not in limited
    print(f"ok: nothing without credentials, nothing of another user's; {weight} bytes")


def check_hidden(page):
    requests = "performance.getEntriesByType('resource').length"
    page.value("Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
    time.sleep(1)
    before = page.value(requests)
    time.sleep(2.5)
    assert page.value(requests) == before
    page.value("delete document.hidden")
    wait("silent while hidden, and no longer", lambda: page.value(requests) > before)


def main(stack):
    primary = start_primary(stack)
    stack.enter_context(node(REPLICA_PORT, "--replicaof", "127.0.0.1", PORT))
    stack.enter_context(running(*CLI, "-r", -1, "-i", 0.01, "INCR", HOSTILE + "\x1b" + "W" * 300))
    page = Browser(stack)
    page.call("Page.navigate", url=f"http://default:{PASSWORD}@127.0.0.1:{HTTP_PORT}/")
    for selector, text in [("#shards", "%"), ("#hot-keys", HOSTILE + r"\x1b"), ("#largest-keys", HOSTILE), ("#clients", "incr"),
                           ("#replication", "online"), ("#memory-by-type", "string"), ("#latency .legend", "µs")]:
        page.shows(selector, text)
    cli("EVAL", "for i = 1, 1e7 do end", "0", HOSTILE)
    page.shows("#slow-commands", HOSTILE)
    assert page.value("document.images.length") == 0
    for width in (360, 800, 1400):
        page.resize(width, 800)
        wait(f"fits {width} px", lambda: page.value("document.documentElement.scrollWidth <= document.documentElement.clientWidth"))
    check_http()
    check_hidden(page)
    assert not page.errors, page.errors
    primary.kill()
    page.shows("#status", "Lost")
    start_primary(stack, "--replicaof", "127.0.0.1", 1)
    page.shows("#status", "Problem")
    page.shows("#banner", "link to the primary is down")
    page.shows("#replication", "link down")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with contextlib.ExitStack() as processes:
        main(processes)
