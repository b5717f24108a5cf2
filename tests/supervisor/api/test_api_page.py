"""The status page as a document: what it says, and that nothing from outside is more than text on it."""

import base64
import hashlib
import re
from dataclasses import replace

from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.model import ChangeNote, View
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.core.remarks import Hold
from rmqcluster.supervisor.api.answers import Answer, Request
from rmqcluster.supervisor.api.page.words import sentences
from rmqcluster.supervisor.api.routes import answer
from tests.support.builders.scenes import ALL, ME, context, snapshot, store

EVIL = "<script>alert(1)</script>\"'&"
BYTES_MAX = 60_000


def page(shown: Snapshot | None, *, outside: bool = False) -> Answer:
    return answer(Request("GET", "/", outside=outside), context(shown))


def test_it_keeps_apart_what_must_not_be_typed() -> None:
    """With a lost majority the page has a place of its own for what would destroy the data."""
    alone = View(ALL, frozenset({ME}))
    mine = {ME: replace(store().announcements[ME], view=alone)}
    shown = snapshot(view=alone, store=replace(store(), announcements=mine, heartbeats={ME: 14.0}))
    body = page(shown).body

    assert "<b>UNAVAILABLE</b>  1 of 3 up" in body
    forbidden = "delete volumes or give up members (docker volume rm, clean, forget)"
    assert f"<dt>DON&#x27;T</dt><dd><p>{forbidden}</p></dd>" in body


def test_it_escapes_what_comes_from_outside() -> None:
    """Markup in a value from Redis is text on the page, wherever it is shown."""
    events = tuple(Event(EVIL, kind, f"{EVIL} LOST {EVIL}", operation="o", at=1.0) for kind in ("crash", EVIL))
    said = {**store().announcements, EVIL: replace(store().announcements[ME], node=EVIL, held=Hold(EVIL), version=EVIL)}
    found = page(snapshot(store=replace(store(), paused=EVIL, master=EVIL, announcements=said), events=events))

    assert "<script>alert" not in found.body
    assert found.body.count("&lt;script&gt;") > 5
    assert "default-src 'none'" in dict(found.headers)["Content-Security-Policy"]


def test_it_runs_its_own_script_and_no_other() -> None:
    """What the policy allows is what the page has, to the letter; it is complete without it."""
    found = page(snapshot())
    policy = dict(found.headers)["Content-Security-Policy"]
    for tag in ("script", "style"):
        [text] = re.findall(f"<{tag}>(.*?)</{tag}>", found.body, re.DOTALL)
        digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
        assert f"{tag}-src 'sha256-{digest}'" in policy
    assert len(found.body.encode()) < BYTES_MAX
    assert all(f'<li class="healthy"><i aria-hidden="true">✓</i><div><b>{node}' in found.body for node in ALL)


def test_a_refresh_has_the_content_without_the_style_and_the_script() -> None:
    body = answer(Request("GET", "/", "refresh"), context(snapshot())).body

    assert [part for part in ("<style>", "<script>", "<b>HEALTHY</b>") if part in body] == ["<b>HEALTHY</b>"]


def test_what_is_unknown_is_not_said_to_be_missing() -> None:
    """Without Redis nobody knows the heartbeats; the brokers are still seen to run."""
    body = page(snapshot(store=None)).body

    assert body.count("heartbeat unknown: Redis does not answer") == len(ALL)
    assert "no heartbeat" not in body


def test_each_command_can_be_copied_as_it_is_typed() -> None:
    """A button belongs to the command alone, without the sentence around it."""
    replacing, recovering = Command("replace rabbit@b.example"), Command("recover --from rabbit@a --accept-data-loss")
    text = sentences((Advice("if it is held, ", replacing, ". Else: ", recovering, ", now"),), can_be_copied=True)

    assert re.findall("<code>(.*?)</code><button", text) == [
        "rmqcluster replace rabbit@b.example",
        "rmqcluster recover --from rabbit@a --accept-data-loss",
    ]
    assert sentences(()) == "<p>nothing</p>"


def test_addresses_are_linked_where_they_can_be_reached() -> None:
    """A member's host name means nothing outside of the cluster's network."""
    assert 'href="http://a:0/"' in page(snapshot()).body
    assert 'href="http://' not in page(snapshot(), outside=True).body


def test_who_is_too_early_is_shown_the_page_later() -> None:
    """A browser that asks before the first tick asks again by itself."""
    found = page(None)

    assert found.status == 503
    assert ("Refresh", "1") in found.headers


def test_it_is_made_once_for_all_who_look() -> None:
    """Many open pages cost little more than one; what happened is never held back for that."""
    shown, later = snapshot(), snapshot(events=(Event(ME, "crash", "the broker exited", at=1.0, id="1-0"),))
    first = context(shown)
    soon, late, news = (
        replace(first, now=first.now + 0.1),
        replace(first, now=first.now + 1),
        replace(first, snapshot=later),
    )
    made = [answer(Request("GET", "/"), one) for one in (first, soon, late, news)]

    assert made[0] is made[1]
    assert made[1] is not made[2]
    assert made[3] is not made[0]


def test_every_colour_is_defined_for_both_schemes() -> None:
    """A browser ignores an undefined variable in silence."""
    [style] = re.findall("<style>(.*?)</style>", page(snapshot()).body, re.DOTALL)
    light, dark = (set(re.findall(r"(--[\w-]+):", block)) for block in re.findall(r":root \{(.*?)\}", style, re.DOTALL))

    assert set(re.findall(r"var\((--[\w-]+)\)", style)) == light == dark


def test_it_shows_the_change_that_is_under_way() -> None:
    """As text, at the top, and without degrading the verdict."""
    body = page(snapshot(store=replace(store(), change=ChangeNote("up: 4.1.3 -> 4.2.5, step 2 of 4")))).body
    [header] = re.findall('<header class="healthy">(.*?)</header>', body)

    assert "<b>CHANGE</b> up: 4.1.3 -&gt; 4.2.5, step 2 of 4" in header
    assert "CHANGE" not in page(snapshot()).body


def test_the_published_console_replaces_the_links_to_the_members() -> None:
    said = {node: replace(own, http=f"{node}:15680") for node, own in store().announcements.items()}
    usual = context(snapshot(store=replace(store(), announcements=said)))
    published = replace(usual, settings=replace(usual.settings, console_url='http://127.0.0.1:8080/"'))

    links = re.findall(r'href="(http[^"]*)"', answer(Request("GET", "/"), published).body)

    assert links == ["http://127.0.0.1:8080/&quot;"]
