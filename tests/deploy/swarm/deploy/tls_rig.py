"""An operator who turns a stack's TLS on and off."""

import json
from pathlib import Path

import pytest

from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import Leaf
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.project import tls_stages
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.stack_places import GIVEN

BROKERS = ("rabbitmq1", "rabbitmq2", "rabbitmq3")
NEEDED = (*BROKERS, "rabbitmq", "redis", "postgres")


class Operator:
    def __init__(self, engine, run):
        self.swarm, self.run = engine, run

    def up(self, **variables):
        self.swarm.changes.clear()
        code, out, err = self.run("up", "--yes", "--stack", ".", **variables)
        assert code == 0, err
        return out + err

    def refused(self, **variables):
        self.swarm.changes.clear()
        code, _, err = self.run("up", "--yes", **variables)
        assert (code, self.swarm.changes) == (78, []), err
        return err

    def stages(self):
        return {tls_stages.stage_of(self.swarm.there[name]) for name in BROKERS}

    def descriptions(self):
        return {name: json.loads(one.labels[stack_file.RENDERED_LABEL]) for name, one in self.swarm.there.items()}

    def assert_all_can_talk(self):
        """Whoever uses a port finds it open."""
        there = self.descriptions()
        environments = [one["environment"] for one in there.values()]
        modes = {there[name]["environment"].get("RMQCLUSTER_TLS", "off") for name in BROKERS}
        for one in (one for one in environments if "RMQCLUSTER_USER" in one):
            assert ("off" if "amqps" in one.get("RMQCLUSTER_SERVERS", "") else "only") not in modes
        postgres = str(there["postgres"]["command"])
        assert "ssl=on" in postgres if "PGSSLMODE" in there["scheduler"]["environment"] else "hba_file" not in postgres
        if not all(there[name]["environment"].get("REDIS_TLS") is None for name in BROKERS):
            assert "--tls-port" in there["redis"]["command"]


@pytest.fixture
def operator(swarm, run):
    return Operator(swarm, run)


def own(name, hosts=NEEDED):
    """The variables for files of another CA."""
    files = local.ensure(Path(name), [Leaf("server", hosts, is_client=True)])["server"]
    return {"TLS_CA": str(files.ca), "TLS_CERT": str(files.cert), "TLS_KEY": str(files.key)}


def here(**variables):
    return Project(Path.cwd(), {**GIVEN, "TLS": "1", **variables})
