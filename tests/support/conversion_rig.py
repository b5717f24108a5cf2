"""`convert --all` under traffic, with kills: the same on a demo and on a Swarm.

A site has `home` (a `LivedIn`), `addresses()`, `run(*words)`, `running(*words)` (as a `TypedDemo`'s),
`kill_member(node)`, `wipe_member(node)` and `await_healthy()`.
"""

import re
from concurrent.futures import ThreadPoolExecutor

from rmqcluster.base.retry import Retry
from tests.support import lived_in
from tests.support.ordinary_clients import OrdinaryClients
from tests.support.ordinary_flows import BACKLOG

VHOST = lived_in.VHOST
CONVERT = ("convert", "--all", "--yes")
SECONDS = 180
# The progress lines, each printed as its step begins.
STEPS = (
    f"{VHOST}: preparing",
    f"{VHOST}: disconnecting",
    f"{BACKLOG}: moving .* aside",
    f"{VHOST}: replacing",
    f"{BACKLOG}: moving .* back",
    f"{VHOST}: letting clients in",
)
# If the next command is slow to start, the lease holder gets there first, and leaves it no step to take.
FINISHED = "the lease holder is finishing|nothing to convert|done: converted 0 "


def ordinary_clients(site, **more):
    return OrdinaryClients(site.addresses, VHOST, lived_in.USER, lived_in.PASSWORD, outages=True, **more)


def queues(site):
    rows = site.home.api("GET", f"queues/{VHOST}?disable_stats=true")
    return {row["name"]: row for row in rows}


def helpers(site):
    return [name for name in queues(site) if name.startswith("rmqcluster.convert.")]


def await_line(command, output, pattern):
    Retry(SECONDS, 0.02).until(lambda: re.search(pattern, output()) or command.poll() is not None)
    assert re.search(pattern, output()), output()


def kill_at(site, pattern, *words):
    with site.running(*words) as (command, output):
        await_line(command, output, pattern)


def assert_nothing_is_left(site):
    export = site.home.api("GET", "definitions")
    names = [row["name"] for rows in export.values() if isinstance(rows, list) for row in rows if "name" in row]
    assert not [name for name in names if name.startswith(("rmqcluster.convert", "rmqcluster_conversion"))]


def survives_kills(site):
    """The member that is killed holds the backlog's classic queue, and half of the backlog may have left it."""
    with ordinary_clients(site, api=site.home.api, backlog=1500) as clients:
        holder = queues(site)[BACKLOG]["node"]
        kill_at(site, STEPS[0], *CONVERT)
        for step in STEPS[1:3]:
            kill_at(site, f"{step}|{FINISHED}", *CONVERT)
        with ThreadPoolExecutor() as pool, site.running(*CONVERT) as (command, output):
            await_line(command, output, f"{STEPS[1]}|{FINISHED}")
            restart = pool.submit(site.kill_member, holder)
            await_line(command, output, f"{STEPS[3]}|{FINISHED}")
        restart.result()
        for step in STEPS[4:]:
            kill_at(site, f"{step}|{FINISHED}", *CONVERT)
        site.run(*CONVERT)
        clients.wait_for_traffic()

        converted = queues(site)
        assert {row["type"] for row in converted.values()} == {"quorum", "stream"}
        assert all(len(converted[name]["members"]) == 3 for name in clients.queues)
        assert_nothing_is_left(site)
        site.await_healthy()
        with clients.empty_retry_loops():
            site.wipe_member(holder)
            site.await_healthy()
        result = clients.finish()
    print(result)
    result.assert_intact()
    assert result.duplicates[BACKLOG] <= 2000  # a batch for each kill while it moved
