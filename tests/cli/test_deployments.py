"""The kinds of deployment are told apart in one place, and each loads without what it does not need."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import rmqcluster
from rmqcluster.base.hosting import Hosting
from rmqcluster.cli.main import TASKS_EXTRA
from rmqcluster.cli.session import KINDS
from tests.support.common import PATIENCE_SECONDS


def test_no_code_asks_for_the_class_of_a_target():
    files = Path(rmqcluster.__file__).parent.rglob("*.py")
    asking = re.compile(r"isinstance\(.*\b(Demo|Hosts|Local|Ssh|Stack)Target\b")

    assert [file.name for file in files if asking.search(file.read_text())] == []


@pytest.mark.ci
@pytest.mark.parametrize(
    ("hosting", "missing"),
    [
        (Hosting.HOSTS, ("docker", "cryptography", "ruamel")),
        (Hosting.DEMO, ("docker",)),
        (Hosting.SSH, ()),
        (Hosting.SWARM, ()),
    ],
)
def test_a_kind_loads_without_optional_libraries(hosting, missing):
    program = (
        f"import pkgutil, sys; sys.modules.update(dict.fromkeys({(*missing, *TASKS_EXTRA)})); "
        f"pkgutil.resolve_name({KINDS[hosting].deployment_class!r})"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE_SECONDS)


@pytest.mark.redis
def test_show_rabbitmq_prints_the_status_of_a_cluster_that_this_process_reaches(bench, run):
    bench.form()

    assert run("show", "rabbitmq")[1].startswith("HEALTHY  3 of 3 members serve.")
