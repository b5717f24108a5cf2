"""Installs and serves the example applications, with a mock of Sentry."""

import gzip
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import PATIENCE_SECONDS, wait_until

ROOT = Path(__file__).parents[2]
PAGES = {name: ROOT / "tests/examples" / name / "README.md" for name in ("billing", "notes")}
INSTALL_SECONDS, ROUNDS = 600, 4


class SentryMock(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        lines = (gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body).splitlines()
        self.server.events += [json.loads(line) for line in lines if b'"exception"' in line]
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def sentry():
    with ThreadingHTTPServer((HOST, 0), SentryMock) as server:
        server.events = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def own_environment(place):
    """A virtual environment for the page's `pip install`, which sees the tests' packages and changes none."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    [packages] = place.glob("lib/*/site-packages")
    (packages / "tests.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")
    return f'python() {{ {place}/bin/python "$@"; }}; pip() {{ python -m pip "$@"; }}'


@contextmanager
def served(demo, name, sentry, tmp_path):
    """Types all that the page has before "In another terminal". Gives a function that asks the web server."""
    project = shutil.copytree(ROOT / "tests/examples" / name, tmp_path / name)
    (project / ".demo").symlink_to(demo.directory)
    [port] = free_ports(1, demo.state.ports())
    blocks = re.findall(r"^```sh\n(.*?)^```", PAGES[name].read_text().partition("In another terminal")[0], re.M | re.S)
    commands = f'{own_environment(tmp_path / "venv")}; rmqcluster() {{ {sys.executable} -m rmqcluster "$@"; }}\n'
    script = commands + "".join(blocks).replace("8000", str(port))
    environment = demo.environment | {"SENTRY_DSN": f"http://key@{HOST}:{sentry.server_port}/1", "no_proxy": HOST}

    def ask(path, body=None, kind="application/x-www-form-urlencoded"):
        request = Request(f"http://{HOST}:{port}{path}", body and body.encode(), {"Content-Type": kind})
        try:
            with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE_SECONDS) as answer:
                return json.load(answer)
        except HTTPError as error:
            with error:
                return error.code

    def serves():
        assert shell.poll() is None, "a command of the page has failed"
        try:
            return ask("/") == 404
        except OSError:
            return False

    with subprocess.Popen(["bash", "-ec", script], cwd=project, env=environment, start_new_session=True) as shell:
        try:
            wait_until(serves, INSTALL_SECONDS, "the web server answers")
            yield ask
        finally:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)
