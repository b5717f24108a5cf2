"""Row K17: the messages in an earlier release's restore points and backup files come back after an update."""

import pytest

from rmqcluster import __version__
from tests.support.clusters.demo_checks import releases_of_members
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.lived_in import PERSISTENT, QUORUM
from tests.support.released_demo import demo_of
from tests.support.releases import checked_out, install_this_code

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(900)]
RELEASES = {"0.19.0": "6e3c367a"}
QUEUE = "letters"
LETTERS = [b"letter %d" % number for number in range(20)]


def point_with_letters(demo):
    points = demo.json("--demo", "backup", "list")["points"]
    return next((point["at"] for point in points if point["messages"] == len(LETTERS)), None)


def take_all(demo):
    with demo.connection(1) as connection:
        channel = connection.channel()
        return list(iter(lambda: channel.basic_get(QUEUE, auto_ack=True)[2], None))


@pytest.mark.parametrize("version", RELEASES)
def test_k17_its_point_and_its_file_restore_their_messages(version):
    with checked_out(RELEASES[version]) as installed, demo_of(installed, 1, options=()) as demo:
        demo.cwd = demo.top
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare(QUEUE, durable=True, arguments=QUORUM)
            for letter in LETTERS:
                channel.basic_publish("", QUEUE, letter, PERSISTENT, mandatory=True)
        demo.environment |= {"BACKUP": "1", "BACKUP_EVERY_SECONDS": "10"}
        demo.run("--demo", "up", "--yes")
        demo.run("--demo", "backup", "letters.zip", "--queue", QUEUE)
        wait_until(lambda: point_with_letters(demo), PATIENCE_SECONDS, "a point has the letters")
        point = point_with_letters(demo)
        assert (take_all(demo), releases_of_members(demo.state)) == (LETTERS, [version])

        install_this_code(installed)
        demo.run("--demo", "up", "--yes")
        assert releases_of_members(demo.state) == [__version__]

        for source in (["--at", point], ["letters.zip"]):
            demo.run("--demo", "restore", *source, "--queue", QUEUE, "--yes")
            assert take_all(demo) == LETTERS, source
