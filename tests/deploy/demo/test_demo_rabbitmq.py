"""Which RabbitMQ is found, chosen and kept, on a machine made of directories."""

import json
import os
import re
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from rmqcluster.broker import version
from rmqcluster.broker.version import DIRECTORY_VARIABLE, find_scripts
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.demo import acts, apt, change, conda, downloads, layout, node, rabbitmq, state
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused, WrongArgument

ME = layout.Owner(None, os.geteuid(), os.getegid())
MICROMAMBA = """
PATH=/usr/bin:/bin
for word; do [ "$before" = --prefix ] && prefix=$word; before=$word; done
if [ "$1" = search ]; then
  echo conda-forge >>{root}/questions
  if [ -e {root}/conda-offline ]; then echo "no route" >&2; exit 1; fi
  builds=$(ls {root}/channel/*/lib/rabbitmq/plugins | sed -n 's/^rabbit-\\(.*\\)/{{"version": "\\1"}}/p' | paste -sd,)
  echo '{{"result": {{"pkgs": ['"$builds"']}}}}'
  exit
fi
echo "$@" >>{root}/calls
cp -a {root}/channel/"${{word#*=}}" "$prefix" || exit 1
if [ -e {root}/interrupted ]; then echo "connection lost"; exit 1; fi
"""


def program(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}")
    path.chmod(0o755)


def link(path, target):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)


def like_conda(prefix, number):
    for name in ("server", "env", "script-wrapper"):
        program(prefix / f"lib/rabbitmq/sbin/rabbitmq-{name}")
    (prefix / f"lib/rabbitmq/plugins/rabbit-{number}").mkdir(parents=True)
    program(prefix / "lib/erlang/bin/erl")
    link(prefix / "bin/rabbitmq-server", "../lib/rabbitmq/sbin/rabbitmq-script-wrapper")


def like_debian(usr, number="3.10.8"):
    for name in ("rabbitmq-server", "rabbitmq-env"):
        program(usr / f"lib/rabbitmq/lib/rabbitmq_server-{number}/sbin" / name)
        link(usr / "lib/rabbitmq/bin" / name, f"../lib/rabbitmq_server-{number}/sbin/{name}")
    program(usr / "lib/rabbitmq/bin/rabbitmq-script-wrapper")
    program(usr / "lib/erlang/bin/erl")
    link(usr / "sbin/rabbitmq-server", "../lib/rabbitmq/bin/rabbitmq-script-wrapper")
    link(usr / "sbin/erl", "../lib/erlang/bin/erl")


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    """Has Debian's 3.10, and a micromamba whose channel has 4.1 and 4.2. It has no Debian mirror."""
    like_debian(tmp_path / "usr")
    like_conda(tmp_path / "channel/4.1", "4.1.3")
    like_conda(tmp_path / "channel/4.2", "4.2.5")
    program(tmp_path / "tools/micromamba", MICROMAMBA.format(root=tmp_path))
    program(tmp_path / "tools/redis-server")
    for module in (version, rabbitmq):
        monkeypatch.setattr(module, "DEBIAN_SCRIPTS", tmp_path / "usr/lib/rabbitmq/bin")
    monkeypatch.setattr(versions, "NEWEST", (4, 4))
    monkeypatch.setattr(downloads, "cache", lambda: tmp_path / "cache")
    monkeypatch.setattr(layout, "find_owner", lambda: ME)
    monkeypatch.setenv("PATH", f"{tmp_path}/tools:{tmp_path}/usr/sbin")
    for name in ("MAMBA_EXE", "CONDA_EXE"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


class Unstable:
    """Debian unstable, in place of the module that runs apt."""

    def __init__(self, root):
        self.root, self.version, self.failing = root, "4.3.6", None

    def find_package(self, mirror, suite):
        with (self.root / "questions").open("a") as questions:
            print(suite, file=questions)
        if self.failing == "lists":
            raise NotRunning("the lists failed")
        return apt.DebianPackage(mirror, suite, f"{self.version}-1", self.version, "29")

    def unpack(self, package, directory):
        if self.failing == "package":
            raise NotRunning("the package failed")
        like_debian(self.root / package.version, package.version)
        (self.root / package.version / "lib/rabbitmq").rename(directory)


@pytest.fixture
def unstable(root, monkeypatch):
    program(root / "channel/29/lib/erlang/bin/erl")
    (root / "channel/29/bin").mkdir()
    suite = Unstable(root)
    monkeypatch.setattr(apt, "find_mirror", lambda: "file:/mirror")
    monkeypatch.setattr(apt, "find_package", suite.find_package)
    monkeypatch.setattr(apt, "unpack", suite.unpack)
    return suite


def a_day_passes():
    for answer in downloads.cache().glob("newest-*"):
        earlier = answer.stat().st_mtime - downloads.ANSWER_SECONDS - 1
        os.utime(answer, (earlier, earlier))


def version_of_member(directory):
    demo = state.load(directory)
    return find_scripts(node.environment(demo, demo.node(1))).version


@pytest.mark.parametrize("place", ["bin", "lib/rabbitmq/sbin"])
def test_one_on_path_wins_over_debians(root, place):
    found = find_scripts({"PATH": f"{root}/channel/4.2/{place}:{root}/usr/sbin"})
    assert (found.directory, found.version) == (root / "channel/4.2/lib/rabbitmq/sbin", "4.2.5")


@pytest.mark.parametrize("place", ["usr/sbin", "copied", "nowhere"])
def test_a_packages_wrapper_is_never_run(root, place):
    program(root / "copied/rabbitmq-server")
    assert find_scripts({"PATH": str(root / place)}).directory.match("rabbitmq_server-3.10.8/sbin")


@pytest.mark.parametrize("place", ["", "bin", "lib/rabbitmq", "lib/rabbitmq/sbin"])
def test_the_setting_wins_over_path_and_brings_its_erlang(root, place):
    environment = {"PATH": f"{root}/usr/sbin", DIRECTORY_VARIABLE: f"{root}/channel/4.1/{place}"}
    found = find_scripts(environment)
    assert found.version == "4.1.3"
    path = found.first_on_path(environment)["PATH"]
    assert shutil.which("erl", path=path) == f"{root}/channel/4.1/lib/erlang/bin/erl"


def test_erl_call_is_found_in_the_layout_of_the_official_image(root):
    for name in ("rabbitmq-server", "rabbitmq-env"):
        program(root / "opt/rabbitmq/sbin" / name)
    for name in ("erl", "erl_call"):
        program(root / "opt/erlang/lib/erlang/bin" / name)
    link(root / "opt/erlang/bin/erl", "../lib/erlang/bin/erl")
    environment = {"PATH": f"{root}/opt/rabbitmq/sbin:{root}/opt/erlang/bin"}

    assert shutil.which("erl_call", path=find_scripts(environment).first_on_path(environment)["PATH"])


def test_a_wrong_setting_does_not_fall_back_to_another_version(root):
    with pytest.raises(ConfigurationError, match=f"{DIRECTORY_VARIABLE}: there is no readable RabbitMQ in {root}"):
        find_scripts(os.environ, root)


@pytest.mark.parametrize(("choice", "found"), [("auto", "4.2"), ("4.1", "4.1"), ("system", "3.10"), ("3.10", "3.10")])
def test_choices(choice, found):
    assert rabbitmq.choose(choice, print).series == found


@pytest.mark.parametrize(
    ("given", "series"),
    [
        ({}, "4.2"),
        ({"RABBITMQ": "auto"}, "4.2"),  # what make passes
        ({"RABBITMQ": "4.1"}, "4.1"),
        ({"RABBITMQ": "system"}, "3.10"),
        ({DIRECTORY_VARIABLE: "channel/4.1"}, "4.1"),
    ],
)
def test_a_plain_pytest_chooses_as_make_does_and_its_children_keep_the_choice(root, monkeypatch, given, series):
    monkeypatch.chdir(root)
    monkeypatch.setattr(os, "environ", {"PATH": os.environ["PATH"], **given})

    chosen = rabbitmq.activate()

    assert chosen.series == series
    assert find_scripts(os.environ) == chosen  # as a supervisor looks for it
    assert rabbitmq.activate() == chosen  # as a pytest that a test starts


@pytest.mark.parametrize("choice", ["4", "4.2.5", "3.9", "../4.2", "latest"])
def test_other_choices_are_usage_errors(choice):
    with pytest.raises(WrongArgument, match="system"):
        rabbitmq.choose(choice, print)


def test_a_series_is_downloaded_once_and_from_conda_forge_only(root):
    assert rabbitmq.choose("4.2", print) == rabbitmq.choose("4.2", print)
    [call] = (root / "calls").read_text().splitlines()
    assert call.endswith("--override-channels --channel conda-forge rabbitmq-server=4.2")


@pytest.mark.parametrize("place", ["channel/4.3", "installed"])
def test_a_new_demo_takes_the_newest_series_and_an_existing_one_keeps_its_own(root, monkeypatch, place):
    acts.create(root / "demo", 1, ME, {}, rabbitmq.choose("auto", print))
    like_conda(root / place, "4.3.6")
    monkeypatch.setenv("PATH", f"{root}/installed/bin", prepend=":")
    a_day_passes()

    assert rabbitmq.choose("auto", print).version == "4.3.6"
    assert rabbitmq.wanted(state.load(root / "demo"), "auto", print).version == "4.2.5"
    assert rabbitmq.wanted(state.load(root / "demo"), "newest", print).version == "4.3.6"


def said_before_starting(root, monkeypatch, **options):
    monkeypatch.setattr(acts, "start_missing", Mock(side_effect=NotRunning("nothing is started here")))
    said = []
    with pytest.raises(NotRunning, match="nothing is started"):
        acts.up(root / "demo", 1, said.append, **options)
    return "\n".join(said)


@pytest.mark.parametrize(("choice", "series"), [(None, "3.10"), ("system", "3.10"), ("auto", "4.2"), ("newest", "4.2")])
def test_a_new_demo_refuses_an_unnamed_version_that_lacks_protections(root, choice, series):
    with pytest.raises(OperationRefused, match=f"are OFF: .* --rabbitmq {series}, or the variable RABBITMQ={series}"):
        acts.up(root / "demo", 1, print, choice=choice)

    assert not (root / "demo").exists()


@pytest.mark.parametrize(("choice", "is_refused"), [(None, True), ("3.10", False)])
def test_the_plan_for_a_new_demo_has_that_refusal(choice, is_refused):
    assert bool(change.first_plan(change.DemoRequest(rabbitmq=choice)).refusals) is is_refused


@pytest.mark.parametrize("options", [{"choice": "3.10"}, {"settings": {"RMQCLUSTER_ACCEPTED_RABBITMQ": "3.10"}}])
def test_a_new_demo_starts_a_named_version_with_a_warning(root, monkeypatch, options):
    assert "warning: RabbitMQ 3.10.8 is older than" in said_before_starting(root, monkeypatch, **options)


def test_the_variable_for_its_directory_names_a_version(root, monkeypatch):
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(root / "channel/4.1"))

    assert "warning: RabbitMQ 4.1.3 is older than" in said_before_starting(root, monkeypatch, choice="auto")


def test_a_new_demo_needs_no_name_for_a_version_that_lacks_nothing(root, monkeypatch):
    like_conda(root / "channel/4.3", "4.3.3")

    assert "warning" not in said_before_starting(root, monkeypatch, choice="auto")


def test_without_conda_only_auto_falls_back_and_says_so(root):
    (root / "tools/micromamba").unlink()
    said = []
    assert rabbitmq.choose("auto", said.append).series == "3.10"
    assert re.search(r"needs micromamba.*\nusing RabbitMQ 3\.10\.8 .* instead", said[-1])
    for choice in ("4.2", "newest"):
        with pytest.raises(NotRunning, match="needs micromamba"):
            rabbitmq.choose(choice, print)


def test_an_interrupted_installation_is_repeated(root):
    (root / "interrupted").touch()
    with pytest.raises(NotRunning, match="connection lost"):
        rabbitmq.choose("4.2", print)
    (root / "interrupted").unlink()
    assert rabbitmq.choose("4.2", print).series == "4.2"
    assert len((root / "calls").read_text().splitlines()) == 2


@pytest.mark.parametrize("choice", ["auto", "newest"])
@pytest.mark.parametrize(
    ("of_conda", "of_debian", "chosen"),
    [
        ("4.2.5", "4.3.6", "4.3.6"),
        ("4.3.2", "4.3.6", "4.3.6"),
        ("4.3.10", "4.3.6", "4.3.10"),
        ("4.4.0", "4.3.6", "4.4.0"),
        ("4.3.2", "4.5.0", "4.3.2"),
        ("4.5.0", "4.4.2", "4.4.2"),
    ],
)
def test_the_newest_known_version_of_either_registry_is_taken(root, unstable, choice, of_conda, of_debian, chosen):
    if of_conda != "4.2.5":
        like_conda(root / "channel" / of_conda[:3], of_conda)
    unstable.version = of_debian

    assert rabbitmq.choose(choice, print).version == chosen
    assert len(downloads.cached()) == 1


def test_debians_package_runs_on_the_erlang_that_it_names(root, unstable):
    path = rabbitmq.choose("4.3", print).first_on_path(os.environ)["PATH"]

    assert shutil.which("erl", path=path) == f"{root}/cache/rabbitmq-4.3/lib/erlang/bin/erl"
    assert (root / "calls").read_text().endswith("--override-channels --channel conda-forge erlang=29\n")


def test_a_series_that_no_registry_has_is_refused_with_those_on_offer(unstable):
    with pytest.raises(NotRunning, match=r"4\.4 cannot be downloaded; on offer: 4\.3, 4\.2, 4\.1"):
        rabbitmq.choose("4.4", print)


def test_a_series_of_conda_forge_does_not_need_debian(unstable):
    unstable.failing = "lists"
    assert rabbitmq.choose("4.2", print).version == "4.2.5"


def test_an_older_series_in_the_cache_does_not_hide_the_newest(unstable):
    rabbitmq.choose("4.2", print)
    assert rabbitmq.choose("auto", print).version == "4.3.6"


def test_the_registries_are_asked_once_a_day_until_the_newest_known_series_is_here(root, unstable, monkeypatch):
    rabbitmq.choose("auto", print)
    unstable.version = "4.4.2"
    (root / "questions").unlink()
    assert {rabbitmq.choose(choice, print).version for choice in ("auto", "newest", "4.3")} == {"4.3.6"}
    assert not (root / "questions").exists()

    a_day_passes()
    assert rabbitmq.choose("auto", print).version == "4.4.2"
    (root / "questions").unlink()
    assert rabbitmq.choose("newest", print).version == "4.4.2"
    assert not (root / "questions").exists()


def test_a_release_that_knows_a_later_series_asks_again(unstable, monkeypatch):
    unstable.version = "4.5.0"
    assert rabbitmq.choose("auto", print).version == "4.2.5"
    monkeypatch.setattr(versions, "NEWEST", (4, 5))
    assert rabbitmq.choose("auto", print).version == "4.5.0"


def test_without_a_network_auto_takes_the_newest_in_the_cache(root, unstable, monkeypatch):
    for series in ("4.3", "4.2"):
        rabbitmq.choose(series, print)
    unstable.failing = "lists"
    (root / "conda-offline").touch()
    said = []

    assert rabbitmq.choose("auto", said.append).version == "4.3.6"
    assert re.search(r"(?s)conda-forge could not be reached.*the lists failed.*using RabbitMQ 4\.3\.6", said[-1])


@pytest.mark.parametrize("failing", ["lists", "package"])
def test_when_debian_fails_newest_fails_and_auto_says_so_until_it_is_back(unstable, failing):
    unstable.failing = failing
    said = []
    assert rabbitmq.choose("auto", said.append).version == "4.2.5"
    assert said[-1].startswith(f"the {failing} failed\nusing RabbitMQ 4.2.5")
    with pytest.raises(NotRunning, match=f"the {failing} failed"):
        rabbitmq.choose("newest", print)

    unstable.failing = None
    assert rabbitmq.choose("newest", print).version == "4.3.6"


def test_when_a_download_from_conda_forge_fails_no_older_series_of_it_is_tried(root):
    (root / "interrupted").touch()
    assert rabbitmq.choose("auto", print).series == "3.10"
    assert len((root / "calls").read_text().splitlines()) == 1


def test_the_answer_of_conda_is_read_like_that_of_micromamba(root):
    program(root / "tools/micromamba", """echo '{"rabbitmq-server": [{"version": "4.2.5"}]}'""")
    assert conda.find_versions("rabbitmq-server", root) == ["4.2.5"]


@pytest.mark.parametrize("answer", ['{"result": {"pkgs": []}}', "{}", "null", "no JSON"])
def test_an_answer_without_versions_is_a_failure(root, answer):
    program(root / "tools/micromamba", f"echo '{answer}'")
    with pytest.raises(NotRunning, match="conda-forge could not be reached"):
        rabbitmq.choose("newest", print)


def test_a_demo_keeps_its_series(root, monkeypatch):
    acts.create(root / "demo", 1, ME, {}, rabbitmq.choose("4.1", print))
    monkeypatch.setenv("PATH", f"{root}/channel/4.2/bin", prepend=":")
    assert version_of_member(root / "demo") == "4.1.3"
    shutil.rmtree(root / "cache")
    assert version_of_member(root / "demo") == "4.1.3"
    wanted = {one: rabbitmq.wanted(state.load(root / "demo"), one, print).series for one in ("auto", "4.1", "4.2")}
    assert wanted == {"auto": "4.1", "4.1": "4.1", "4.2": "4.2"}


def test_a_demo_that_recorded_no_series_keeps_debians(root, monkeypatch):
    monkeypatch.setenv("PATH", f"{root}/channel/4.2/bin", prepend=":")
    file = Path(acts.create(root / "demo", 1, ME, {}).directory, layout.STATE_FILE)
    record = {key: value for key, value in json.loads(file.read_text()).items() if not key.startswith("rabbitmq")}
    file.write_text(json.dumps(record))
    assert version_of_member(root / "demo") == "3.10.8"


def test_without_an_installed_one_the_error_names_the_option(root):
    assert rabbitmq.nearest_choice() == rabbitmq.SYSTEM
    shutil.rmtree(root / "usr")
    assert rabbitmq.nearest_choice() == rabbitmq.AUTO
    with pytest.raises(ConfigurationError, match=r"download RabbitMQ, type: .* up --rabbitmq newest"):
        acts.up(root / "demo", 1, print)
    (root / "tools/micromamba").unlink()
    with pytest.raises(ConfigurationError, match=r"install micromamba.* up --rabbitmq newest"):
        acts.up(root / "demo", 1, print)
