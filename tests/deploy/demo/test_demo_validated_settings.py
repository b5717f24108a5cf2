"""The user's files are validated with the settings that the demo passes on to its members."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from rmqcluster.base.config import table
from rmqcluster.base.config.load import load
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.conf import overrides
from rmqcluster.deploy.demo import acts, change, passed_on, rabbitmq, setups
from rmqcluster.deploy.demo.platform import WantedDemo
from tests.deploy.demo.platform_rig import Rig

URL = "https://example.invalid/secret-path"


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch, returned_ports: None) -> Iterator[Rig]:
    """Provide a demo that was never started, with a RabbitMQ of empty files."""
    monkeypatch.setattr(acts.services, "find_program", lambda *_: "")
    monkeypatch.setattr(change.validation.plugin_list, "check", lambda *_: None)
    with tempfile.TemporaryDirectory(prefix="rmqdemo-") as name:
        site = Rig(Path(name))
        site.top.chmod(0o755)
        acts.create(site.directory, 3, site.owner, {}, site.rabbitmq("4.2.0"))
        yield site


def wanted_with(rig: Rig, settings: passed_on.Values) -> WantedDemo:
    return WantedDemo(3, rabbitmq.of_demo(rig.demo), setups.wanted_files(rig.demo), False, settings=settings)


@pytest.mark.parametrize(("value", "is_refused"), [("True", True), ("", False)])
def test_the_wanted_settings_decide_and_not_the_stored_ones(rig: Rig, value: str, is_refused: bool) -> None:
    name = table.TRANSIENT_QUEUES.name
    passed_on.write(rig.demo.settings_directory(), {name: "" if value else "True"}, rig.owner)
    rig.edit(f"{overrides.TRANSIENT_QUEUES} = maybe")
    files_before = rig.files()

    problems, _ = change._reviewed(rig.demo, wanted_with(rig, {name: value}))

    assert any("give true or false" in problem for problem in problems) is is_refused
    assert rig.files() == files_before


def test_the_settings_of_a_new_demo_add_no_finding(rig: Rig) -> None:
    with_settings = change._reviewed(rig.demo, wanted_with(rig, passed_on.OF_NEW_DEMO))

    assert with_settings == change._reviewed(rig.demo, wanted_with(rig, {}))


def test_a_check_uses_the_stored_settings_and_passes_secrets_as_files(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = {table.TRANSIENT_QUEUES.name: "True", table.NOTIFY_URL.name: URL}
    passed_on.write(rig.demo.settings_directory(), stored, rig.owner)

    def validate(_arguments: object, environment: dict[str, str], *_: object) -> Completed:
        assert load(environment, None).transient_queues
        assert Path(environment[f"{table.NOTIFY_URL.name}_FILE"]).read_text() == URL
        assert URL not in environment.values()
        return Completed(0, b'{"problems": [], "warnings": []}')

    monkeypatch.setattr(change.platform, "run", validate)

    assert change.validated(rig.demo, rabbitmq.of_demo(rig.demo)) == ([], [])
