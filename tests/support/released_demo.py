"""A demo that an earlier release has created."""

from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.deploy.demo import acts, tcp_ports
from tests.support.clusters.demo_checks import print_logs
from tests.support.clusters.typed_demo import TypedDemo
from tests.support.releases import is_before_0_19, on_demo, python

WITHIN_PORTS = """
from rmqcluster.__main__ import main
from {} import tcp_ports
tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT = {}, {}
raise SystemExit(main())
"""


@contextmanager
def demo_of(installed, size=3, options=("--tasks",)):
    """Made by the `up` of the rmqcluster in that directory, which also runs every later command."""
    with TemporaryDirectory(prefix="rmqcluster-test-") as name:
        demo = TypedDemo(Path(name))
        demo.top.chmod(0o755)
        demo.environment["PYTHONPATH"] = str(installed)
        package = "rmqcluster.demo" if is_before_0_19(installed) else "rmqcluster.deploy.demo"
        command = WITHIN_PORTS.format(package, tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT)
        try:
            print(
                python(
                    installed, demo.environment, "-c", command, on_demo(installed), "up", *options, f"--nodes={size}"
                )
            )
            yield demo
        except BaseException:
            print_logs(demo.directory)
            raise
        finally:
            if acts.is_there(demo.directory):
                acts.down(demo.directory, print)
