"""The documents say what the code does."""

import importlib.util
import re
from types import ModuleType

import pytest

from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.deploy.demo import passed_on
from rmqcluster.errors import ExitCode
from tests.support import checklist
from tests.support.manual import CONTRIBUTORS_PAGES, TOP, mistake_in, written_pages


def _tables() -> ModuleType:
    spec = importlib.util.spec_from_file_location("tables", TOP / "scripts" / "tables.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


TABLES = _tables()
MOST_PAGES = 45


@pytest.mark.parametrize("document", TABLES.BLOCKS)
def test_generated_tables_are_fresh(document: str) -> None:
    """Keys, settings, rules, commands and metrics in the documents are those of the code; `make docs` rewrites them."""
    assert TABLES.filled(document) == (TOP / document).read_text()


def test_the_manual_has_few_pages() -> None:
    assert len(list((TOP / "docs").rglob("*.md"))) <= MOST_PAGES


def test_diagrams_name_rules_that_exist() -> None:
    """A number in parentheses is that of the rule that decides."""
    diagrams = re.findall(
        r"^```mermaid$(.*?)^```$", (TOP / "docs" / "concepts.md").read_text(), re.DOTALL | re.MULTILINE
    )
    named = {int(number) for text in diagrams for number in re.findall(r"\((\d{3})\)", text)}

    assert len(diagrams) == 4
    assert len(named) > 10
    assert named <= {rule.number for rule in (*MEMBER_RULES, *MONITOR_RULES)}


def test_security_names_tests_that_exist() -> None:
    """Each row about an attacker stands beside a test, or a file of tests, that is there."""
    rows = re.findall(r"^\| (?!\|)[^|]+\. \| (.+) \|$", (TOP / "SECURITY.md").read_text(), re.MULTILINE)
    named = {name for row in rows for name in re.findall(r"`([^`]+)`", row)}
    files = [*(TOP / "tests").rglob("test_*.py"), *(TOP / "tests/robustness/faults").glob("*.py")]
    code = "\n".join(path.read_text() for path in files)

    assert len(rows) > 15
    assert not [n for n in named if f"def {n}(" not in code and not (n.startswith("tests/") and (TOP / n).exists())]


def test_every_exit_code_is_documented() -> None:
    """A script can rely on each of them, and none is left out."""
    text = (TOP / "docs" / "commands.md").read_text()
    documented = {int(code) for code in re.findall(r"^\| (\d+) \|", text, re.MULTILINE)}

    assert documented == {int(code) for code in ExitCode}


def test_make_targets_in_the_documents_exist() -> None:
    """Whatever is shown as a command can be typed; the README begins with the two that everybody needs."""
    readme = (TOP / "README.md").read_text()
    pages = "\n".join([readme, *(path.read_text() for path in (TOP / "docs").glob("*.md"))])
    targets = set(re.findall(r"^([a-z-]+):.*##", (TOP / "Makefile").read_text(), re.MULTILINE))

    assert set(re.findall(r"[`\n]make ([a-z]+(?:-[a-z]+)*)", pages)) <= targets
    first_screen = "\n".join(readme.splitlines()[:24])
    assert re.findall(r"```sh\n(.*)\n```", first_screen) == ["docker compose -f compose.dev.yml up --wait", "make test"]
    assert "`make demo`" in first_screen


def test_the_readme_leads_to_every_page() -> None:
    linked = set(re.findall(r"\]\((?:docs/)?([\w-]+\.md)", (TOP / "README.md").read_text().lower()))

    assert {page.name for page in (TOP / "docs").glob("*.md")} - linked == {"index.md"}


_PATH_IN_REPOSITORY = re.compile(r"(?:tests|scripts|docs|bench)/[\w./*-]*|(?:[\w-]+/)+[\w*]+\.(?:py|erl)")
_SHORT_PATH = re.compile(r"\w+\.(?:py|erl)|(?:[\w-]+/)+")  # elsewhere, these are the reader's own files
_NOT_IN_A_CHECKOUT = {"dist/", "site/"}


def _missing_paths(section: str, *, for_contributors: bool) -> list[str]:
    """Return the paths between backticks that do not exist.

    A path may start at the top, in `rmqcluster/`, `tests/` or an example project, or at or beside an earlier path of
    the same section.
    """
    prose = re.sub(r"(?ms)^```.*?^```$", "", section)
    words = [word for span in re.findall(r"`([^`\n]+)`", prose) for word in re.split(r"[\s=\"]|::", span)]
    starts = {TOP, TOP / "rmqcluster", TOP / "tests", *(TOP / "tests/examples").iterdir()}
    missing = []
    for word in words:
        is_path = _PATH_IN_REPOSITORY.fullmatch(word) or (for_contributors and _SHORT_PATH.fullmatch(word))
        if not is_path or word in _NOT_IN_A_CHECKOUT:
            continue
        matches = [match for start in starts for match in start.glob(word)]
        starts |= {place for match in matches for place in (match, match.parent) if place.is_dir()}
        if not matches:
            missing.append(word)
    return missing


def test_paths_in_the_documents_exist() -> None:
    """The site's build checks the links; this checks the files and directories that the text names."""
    pages = written_pages("CHANGELOG.md") | {"CONTRIBUTING.md": (TOP / "CONTRIBUTING.md").read_text()}
    missing = [
        (page, path)
        for page, text in pages.items()
        for section in text.split("\n## ")
        for path in _missing_paths(section, for_contributors=page in CONTRIBUTORS_PAGES)
    ]

    assert missing == []


@pytest.mark.parametrize("path", ["tests/stack", "migration/test_migration_update.py", "driver.py", "stack/"])
def test_a_moved_path_is_noticed(path: str) -> None:
    assert _missing_paths(f"`tests/robustness/` has `kinds.py` and `{path}`.", for_contributors=True) == [path]


def _command_lines(text: str) -> list[str]:
    """The arguments of each `rmqcluster …` in a block of shell commands, or between backticks."""
    fenced = re.findall(r"^```(\w*)\n(.*?)^```$", text, re.S | re.M)
    blocks = "\n".join(block for language, block in fenced if language in ("", "sh"))
    in_blocks = re.findall(r"(?:^|\$\(|\$HOME/\.local/bin/)rmqcluster ((?:\"[^\"\n]*\"|[^#&|<>)\n])+)", blocks, re.M)
    return in_blocks + re.findall(r"[`(]rmqcluster ([^`)]+)[`)]", re.sub(r"(?ms)^```.*?^```$", "", text))


def test_commands_in_the_documents_parse() -> None:
    """With their subcommands, options and number of arguments, in code blocks and in the text."""
    lines = [(page, line) for page, text in written_pages().items() for line in _command_lines(text)]

    assert len(lines) > 150
    assert [(page, line, mistake) for page, line in lines if (mistake := mistake_in(line))] == []


@pytest.mark.parametrize("line", ["drain 2 --fast", "drain 2 3", "--demo stop", "task submits", "up --stack"])
def test_a_wrong_command_is_noticed(line: str) -> None:
    assert mistake_in(line)


def test_every_command_of_the_checklist_has_an_expected_output() -> None:
    """tests/swarm/test_checklist.py types them."""
    assert list(checklist.EXPECTED) == checklist.COMMANDS
    assert checklist.UNEXPECTED.keys() <= checklist.EXPECTED.keys()


@pytest.mark.parametrize("file", ["docs/hosts.md", ".env.example"])
def test_every_new_cluster_has_the_settings_of_a_new_demo(file: str) -> None:
    written = dict(re.findall(r"^(\w+)=(.*)$", (TOP / file).read_text(), re.MULTILINE))

    assert passed_on.requested(written).items() >= passed_on.OF_NEW_DEMO.items()
