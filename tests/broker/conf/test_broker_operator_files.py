"""Mistakes in the operator's files are named with their place before a broker is started."""

import json
import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.config.settings import Account, Paths, Rights, Secret, Settings
from rmqcluster.base.process.children import Children
from rmqcluster.broker.conf import operator_files, plugins
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.version import Scripts
from rmqcluster.errors import ConfigurationError


class Site:
    """A RabbitMQ with two plugins, and a member's files for it."""

    def __init__(self, root: Path) -> None:
        for name in ("rabbitmq_management-3.10.8", "rabbitmq_shovel-3.10.8.ez", "my-own-1.0"):
            (root / "plugins" / name).mkdir(parents=True)
        self.scripts = Scripts(root / "sbin", "3.10.8")
        self.plugins, self.advanced, self.definitions = root / "plugins.conf", root / "a.config", root / "d.json"
        self.plugins.write_text("[rabbitmq_management].\n")
        paths = Paths(root, config_file=root / "none", advanced_config=self.advanced, enabled_plugins=self.plugins)
        self.settings = Settings(
            "rabbit@a",
            Secret("c"),
            paths=replace(paths, definitions=self.definitions),
            accounts=(Account("admin", Secret("p"), Rights.ADMINISTRATOR),),
            variables=(("RABBITMQ_PLUGINS_DIR", str(root / "plugins")),),
        )
        self.define()

    def define(self, **sections: object) -> None:
        self.definitions.write_text(json.dumps({"vhosts": [{"name": "/"}], **sections}))

    def check(self) -> None:
        operator_files.check_terms(self.settings, Children(), {"PATH": os.environ["PATH"]})
        operator_files.check(self.settings, self.scripts)

    def refusal(self) -> str:
        with pytest.raises(ConfigurationError) as refused:
            self.check()
        return str(refused.value)


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def test_a_plugin_that_is_not_installed_is_named_with_its_line(site: Site) -> None:
    """RabbitMQ starts without it, and what needs it fails later; the nearest name is shown."""
    site.plugins.write_text("% ours, and rabbitmq_comment\n[rabbitmq_management,\n rabbitmq_shovle].\n")
    assert site.refusal() == f"{site.plugins} line 3: there is no plugin rabbitmq_shovle; did you mean rabbitmq_shovel?"
    site.plugins.write_text("% ours\n[rabbitmq_management, 'my-own', rabbitmq_shovel].\n")
    assert operator_files.check(site.settings, site.scripts) is not None
    site.plugins.unlink()
    assert plugins.listed(site.plugins) == {}


@pytest.mark.parametrize("archive", ["x_y-4.1.0.ez", "x_y-v4.1.ez", "x_y-master", "x_y.ez", "x_y"])
def test_a_plugin_is_found_whatever_is_behind_its_name(site: Site, tmp_path: Path, archive: str) -> None:
    """RabbitMQ takes its name from the archive's content; a longer name is another plugin."""
    (tmp_path / "plugins" / archive).mkdir()
    site.plugins.write_text("[x_y].")
    site.check()
    site.plugins.write_text("[x].")
    assert "there is no plugin x;" in site.refusal()


@pytest.mark.erlang
def test_an_empty_list_of_plugins_is_no_mistake(site: Site) -> None:
    """RabbitMQ starts with none then; an empty advanced.config it refuses."""
    for text in ("", "% none\n", "\n% none"):
        site.plugins.write_text(text)
        site.check()
    site.advanced.write_text("")
    assert site.refusal().startswith(f"{site.advanced} line 1: ")


@pytest.mark.erlang
@pytest.mark.ci
@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("[\n {rabbit, [{tcp_listeners, [}]}\n].\n", 2),
        ("[\n {rabbit, []}\n]\n", 3),
        ("{rabbit, []}.\n", 1),
        ('[{rabbit,\n  [{x, "open}]}].\n', 2),
    ],
)
def test_a_mistake_in_erlang_terms_is_named_with_its_line(site: Site, text: str, line: int) -> None:
    """In advanced.config and in enabled_plugins, in Erlang's own words."""
    for file in (site.advanced, site.plugins):
        file.write_text(text)
        assert site.refusal().startswith(f"{file} line {line}: ")
        file.write_text("[].")


def test_good_terms_are_no_mistake(site: Site) -> None:
    """Whatever Erlang can read; without an Erlang nobody is kept from starting."""
    site.advanced.write_text('%% "é\n[{rabbit, [{tcp_listeners, [{"::1", 16#1628}]}, {a, #{b => <<1>>, c => $]}}]}].')
    operator_files.check_terms(site.settings, Children(), {"PATH": os.environ["PATH"]})
    site.advanced.write_text("[")
    operator_files.check_terms(site.settings, Children(), {"PATH": "/nowhere"})


PERMISSION = {"vhost": "/", "configure": "", "write": "", "read": ""}
UPSTREAMS = {"name": "p", "vhost": "/", "pattern": "", "definition": {"federation-upstream-set": "all"}}


@pytest.mark.parametrize(
    ("sections", "said"),
    [
        ({"permissions": [{**PERMISSION, "user": "bob"}]}, r"permissions\[0\]: there is no user 'bob'"),
        ({"topic_permissions": [{**PERMISSION, "user": "bob"}]}, r"topic_permissions\[0\]: there is no user 'bob'"),
        ({"parameters": [{"vhost": "/", "component": "shovel"}]}, r"parameters\[0\]: shovel needs rabbitmq_shovel"),
        ({"exchanges": [{"name": "x", "vhost": "/", "type": "x-random"}]}, r"exchanges\[0\]: x-random needs"),
        ({"policies": [UPSTREAMS]}, r"policies\[0\]: federation-upstream-set needs rabbitmq_federation"),
    ],
)
def test_definitions_that_refer_to_nothing_are_refused(site: Site, sections: dict[str, object], said: str) -> None:
    """An import that a broker ends half-way would be tried again forever."""
    site.define(**sections)
    with pytest.raises(ConfigurationError, match=rf"^{site.definitions}: {said}"):
        operator_files.check(site.settings, site.scripts)


def test_definitions_may_refer_to_what_is_there_otherwise(site: Site) -> None:
    """Accounts of the environment, exchanges that RabbitMQ makes itself, parameters of plugins that are on."""
    site.plugins.write_text("[rabbitmq_management, rabbitmq_shovel].")
    site.define(
        users=[{"name": "eve"}],
        permissions=[{**PERMISSION, "user": user} for user in ("admin", "eve", "guest")],
        parameters=[{"vhost": "/", "component": "shovel"}, {"vhost": "/", "component": "operator_policy"}],
        bindings=[
            {
                "vhost": "/",
                "source": "amq.topic",
                "destination": "amq.fanout",
                "destination_type": "exchange",
                "routing_key": "#",
            }
        ],
    )
    assert operator_files.check(site.settings, site.scripts) is not None


@pytest.mark.parametrize(
    ("built_for", "is_skipped"),
    [('"4.1.0"', True), ('"4.2.6"', True), ('"4.1.0", "4.2.0"', False), ("", False)],
)
def test_a_plugin_for_another_rabbitmq_is_named(tmp_path: Path, built_for: str, is_skipped: bool) -> None:
    """RabbitMQ starts without it. Of two versions, it looks only at the higher."""
    for version, releases in (("9.0", '"4.2.0"'), ("10.0", built_for)):
        (ebin := tmp_path / f"mine-{version}" / "ebin").mkdir(parents=True)
        keys = f'{{vsn, "{version}"}}, {{broker_version_requirements, [{releases}]}}'
        (ebin / "mine.app").write_text(f"{{application, mine, [{keys}]}}.")
    (file := tmp_path / "enabled").write_text("[mine].")

    with (
        pytest.raises(ConfigurationError, match="line 1: the plugin mine is built for") if is_skipped else nullcontext()
    ):
        plugins.check_versions(file, Installation((tmp_path,)), "4.2.5")
