"""Swarms for the tests of this room, with the images of one Debian suite (`SUITE=sid`, see `images`) on every host.

The hosts run the machine's Docker, or that of a Debian suite (`ENGINE=sid`, see `engine_suite`).

The fixtures `single` and `three` are the same swarm for all tests of a module: each leaves it as it found it. A test
that breaks more makes its own, `with Swarm(3, images)`.
"""

import os
from collections.abc import Generator, Iterator

import pytest

from tests.support.clusters.network import why_impossible
from tests.support.swarm.images import DEFAULT_SUITE, OFFICIAL, OLDER_SERIES, Images, build
from tests.support.swarm.swarms import Swarm

BUILT = pytest.StashKey[Images]()


def pytest_collection_finish(session: pytest.Session) -> None:
    """Images are made before the first test begins: the first time takes longer than a test may."""
    wanted = {name for item in session.items for name in getattr(item, "fixturenames", ())}
    if "images" not in wanted or session.config.option.collectonly or why_impossible() is not None:
        return
    older = OLDER_SERIES if "upgrade_images" in wanted else ()
    suite = os.environ.get("SUITE") or DEFAULT_SUITE
    try:
        session.config.stash[BUILT] = build(suite, older, with_offline_base="images_to_build_on" in wanted)
    except AssertionError as error:
        pytest.exit(f"the images could not be built:\n{error}", returncode=pytest.ExitCode.INTERNAL_ERROR)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections += [("the swarm", one.describe()) for one in Swarm.living]
    return report


@pytest.fixture(scope="session")
def images(request: pytest.FixtureRequest) -> Images:
    reason = why_impossible()
    if reason is not None:
        assert os.environ.get("SUITE") != OFFICIAL, f"the official images cannot be tested: {reason}"
        pytest.skip(reason)
    return request.config.stash[BUILT]


@pytest.fixture(scope="session")
def upgrade_images(images: Images) -> Images:
    """The same, with the members' image on the older series too: see `images.tag_member`."""
    return images


@pytest.fixture(scope="session")
def images_to_build_on(images: Images) -> Images:
    """The same, with the base on which hosts build the members' image: see `compose.client_variables`."""
    return images


@pytest.fixture(scope="module")
def single(images: Images) -> Iterator[Swarm]:
    """One manager without labels."""
    with Swarm(1, images) as swarm:
        yield swarm


@pytest.fixture(scope="module")
def three(images: Images) -> Iterator[Swarm]:
    """Three managers with the stack's labels."""
    with Swarm(3, images) as swarm:
        yield swarm
