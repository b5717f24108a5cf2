"""What the tests provision: the shipped topology, an administrator and a worker."""

from pathlib import Path

from rmqcluster.base.config.settings import Account, Rights, Secret, Settings
from rmqcluster.broker.definitions.reading import load

REPOSITORY = Path(__file__).resolve().parents[3]
DEFINITIONS = load(REPOSITORY / "definitions.json")
ADMIN = Account("admin", Secret("canary-admin"), rights=Rights.ADMINISTRATOR)
WORKER = Account("worker1", Secret("canary-worker"), rights=Rights.WORKER)
SETTINGS = Settings("rabbit@one", Secret("canary-cookie"), accounts=(ADMIN, WORKER))
