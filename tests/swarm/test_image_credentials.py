"""A real build behind an index and a proxy that need a login. No broker is started."""

import base64
import subprocess
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import urlsplit

import pytest

from tests.support.swarm.images import BUILD_SECONDS, BUILDER, OFFLINE_BASE, PROJECT, Images
from tests.support.swarm.swarms import Swarm

PASSWORD = "made-up-password"
LOGIN = f"Basic {base64.b64encode(f'me:{PASSWORD}'.encode()).decode()}"

# A stand-in that has Python already, since the host reaches no mirror, and that takes its wheels from an index.
BASE = f"FROM {OFFLINE_BASE}\nRUN ln -s /bin/true /usr/local/bin/apt-get\nENV PIP_NO_INDEX= PIP_FIND_LINKS=\n"


class IndexBehindProxy(SimpleHTTPRequestHandler):
    """Plays both, and lists every wheel for every package."""

    def do_GET(self) -> None:
        if (self.headers["Authorization"], self.headers["Proxy-Authorization"]) != (LOGIN, LOGIN):
            self.send_error(403)
            return
        self.path = f"/{urlsplit(self.path).path.rpartition('/')[2]}"
        super().do_GET()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_build_logs_in_and_the_image_has_no_password(images_to_build_on: Images, tmp_path: Path) -> None:
    with Swarm(1, images_to_build_on) as swarm:
        host = swarm.manager
        host.docker("cp", f"{host.docker('create', OFFLINE_BASE, 'true')}:/opt/wheels", str(tmp_path))
        host.run("docker", "build", "--network=none", "--tag=base", "-", said=BASE).check_returncode()
        handler = partial(IndexBehindProxy, directory=tmp_path / "wheels")
        with host.on_its_network():
            server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        address = f"http://me:{PASSWORD}@127.0.0.1:{server.server_port}"
        (tmp_path / "apt.conf").write_text(f'Acquire::http::Proxy "{address}";\n')
        variables = BUILDER | images_to_build_on.names | {"RABBITMQ_BASE": "base", "IMAGE": "checked"}
        variables |= {"ENV_FILE": str(tmp_path / "none")}
        variables |= {"PIP_INDEX_URL": f"{address}/simple", "APT_CONFIG": str(tmp_path / "apt.conf")}
        with server:
            Thread(target=server.serve_forever, daemon=True).start()
            done = host.run(str(PROJECT / "scripts/build.sh"), seconds=BUILD_SECONDS, environment=variables)
            server.shutdown()

        assert done.returncode == 0, done.stderr
        assert PASSWORD not in done.stderr
        host.docker("save", "--output", str(tmp_path / "image.tar"), "checked", seconds=BUILD_SECONDS)
        search = subprocess.run(["grep", "-qF", PASSWORD, tmp_path / "image.tar"], check=False)
        (tmp_path / "image.tar").unlink()
        assert search.returncode == 1
