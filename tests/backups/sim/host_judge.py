"""Judges local points on several hosts, from the ledger and the bytes in each volume.

RP8  When the status calls a point copied, so is the last one before each loss, or the status says otherwise.
     The bound removes such a point only with a warning.
RP9  No host removes its copy of a point that a restore has marked.
RP12 When the status calls a point copied, both hosts have all its bytes. It warns of any point that stays on one host,
     and stops counting a host that is gone.
     Once faults have ended, points are copied again. A restore uses a sound copy if there is one.
"""

from functools import lru_cache

from rmqcluster.backups.model.contents import NEEDED_PARAMETER
from rmqcluster.backups.storing.points.objects import point_name
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.status.backups import LATE_SECONDS
from rmqcluster.errors import CommandFailed
from tests.backups.sim import judge
from tests.backups.sim.ledger import Cut, require
from tests.backups.sim.place import Place
from tests.backups.sim.process import parsed_record
from tests.backups.sim.world import EVERY_SECONDS, Outcome, World

_WARNINGS = {RiskKind.POINTS, RiskKind.POINT_COPIES, RiskKind.POINT_ROOM}


@lru_cache(maxsize=256)
def objects_of(point: Cut) -> dict[str, bytes] | None:
    """Return what a point consists of, or None if some of that was already damaged when it was made."""
    try:
        opened = judge.opened(point.beside, point.number)
    except CommandFailed:
        return None
    needed = [*opened.stored.objects, *(pack.stored for pack in opened.packs)]
    if not all(stored.matches(point.beside.get(stored.name, b"")) for stored in needed):
        return None
    return {name: point.beside[name] for name in (point_name(point.number), *(stored.name for stored in needed))}


def is_whole(point: Cut, place: Place, folder: str = "") -> bool:
    objects = objects_of(point)
    return objects is not None and all(place.share.get(folder + name) == data for name, data in objects.items())


def has_whole(point: Cut, place: Place) -> bool:
    return any(is_whole(point, place, folder) for folder in place.folders(point))


def _is_harmed(point: Cut, place: Place, since: int) -> bool:
    """Tell whether the point has lost bytes there of which the service cannot know yet."""
    objects = objects_of(point)
    return objects is None or place.wiped > since or any(place.harmed.get(name, 0) > since for name in objects)


def _holders(point: Cut) -> list[Place]:
    return [place for place in point.places if place.folders(point)]


def _has_expired(point: Cut, working: Place) -> bool:
    """Tell whether the working host has removed this point itself. Another host may be slower to do so."""
    return working in point.places and not working.folders(point) and not _is_harmed(point, working, point.began)


def _has_unoffered(world: World) -> bool:
    """Tell whether any host has a point that the working one lacks, or has set aside one that may be damaged."""
    working = world.ledger.points[-1].place
    held = [(point, place.folders(point)) for place in world.places.values() for point in place.ever_held]
    is_tampered = any(place.is_tampered for place in world.places.values())
    return any(
        (is_tampered and any(folders)) or ("" in folders and not is_whole(point, working)) for point, folders in held
    )


class HostJudge:
    """Call `watch` after each step of an instance, so that it sees everything that the status ever says."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._turn = "", 0.0  # the working instance, and since when it works
        self._warned = 0  # of a full volume, when that was last seen
        self._judged: tuple | None = None
        self._alone: dict[Cut, float] = {}  # since when each point has been on one host, without a warning
        self._alone_at = 0.0  # when that was last looked at
        self._needed: dict[tuple[Cut, Place], int] = {}  # the whole copies of marked points, and when that was seen

    def watch(self, is_quiet: bool) -> None:
        if is_quiet:  # In the middle of a call, a manifest may be gone that is about to be put back.
            self._check_needed()
        record = parsed_record(self._world.shop.points_record)
        if record and record.instance != self._turn[0]:
            self._turn = record.instance, self._world.now
            self._alone = {}
        if record and self._judged != (record.last, record.copy, record.is_cramped):
            self._judged = record.last, record.copy, record.is_cramped
            self.check_claim()

    def _check_needed(self) -> None:
        world, earlier = self._world, self._needed
        stamps = world.shop.parameters.get(NEEDED_PARAMETER, {}).values()
        marked = [point for point in world.ledger.points if point.stamp in stamps] if stamps else []
        copies = [(point, place) for point in marked for place in point.places]
        self._needed = {copy: world.ledger.next() for copy in copies if has_whole(*copy)}
        for point, place in (copy for copy in copies if copy in earlier and copy not in self._needed):
            is_harmed = _is_harmed(point, place, earlier[point, place])
            require(is_harmed, "RP9", f"{place.name} has removed point {point.number}, which a restore needs")

    def check_claim(self) -> None:
        world = self._world
        said, risks = world.status()
        if RiskKind.POINT_ROOM in risks:
            require(any(map(judge.is_tight, world.places.values())), "RP8", "it warns of room, though all have enough")
            self._warned = world.ledger.next()
        self._check_alone(bool(risks.keys() & _WARNINGS), said.text)
        if not (said.last_point and said.last_point.also_on):
            return
        source, copy = world.places[said.last_point.place], world.places[said.last_point.also_on]
        require(source is not copy, "RP12", f"one host counts twice: {said.text}")
        made = [each for each in world.ledger.points if (each.place, each.number) == (source, said.last_point.number)]
        if not made or made[-1] is not world.ledger.points[-1]:
            # The record lags behind the next point, which may need its room. `check_warned` bounds that lag.
            require(any(copy in each.places for each in made), "RP12", f"it was never copied: {said.text}")
            return
        point = made[-1]
        for place in (source, copy):
            is_true = is_whole(point, place) or _is_harmed(point, place, point.began)
            require(is_true, "RP12", f"{place.name} lacks point {point.number}: {said.text}")
        # An attempt that fails may have made room too, which only a later one can tell. `check_removals` requires that.
        is_next_due = world.now - point.seconds > EVERY_SECONDS
        for loss in world.ledger.losses if world.shop.places_losses else ():
            saved = loss.is_known and loss.order < point.began and judge.saved_before(world, loss)
            if not saved or any(_is_harmed(saved, place, point.began) for place in (source, copy)):
                continue
            holders = [place.name for place in (source, copy) if has_whole(saved, place)]
            # Only what the working host offers is copied. The status has to name a host that has more.
            is_offered = is_whole(saved, source)
            is_warned = risks.keys() & {RiskKind.POINT_COPIES, RiskKind.POINTS} and "that are not copied" in said.text
            is_named = RiskKind.POINT_ROOM in risks or (not is_offered and (is_warned or is_next_due))
            require(len(holders) != 1 or is_named, "RP8", f"only {holders} has point {saved.number}: {said.text}")

    def _check_alone(self, is_warned: bool, text: str) -> None:
        """Require a warning of each sound point that has been on only one host for long, however old it is."""
        world = self._world
        if world.now - self._alone_at > LATE_SECONDS:  # No point has come meanwhile, which was a warning too.
            self._alone = {}
        self._alone_at = world.now
        points = [] if is_warned else world.ledger.points
        holders = {point: _holders(point) for point in points if not _has_expired(point, points[-1].place)}
        # Only a host that runs can tell what it has.
        running = {each.host for each in world.instances if not (each.is_dead or each.is_busy)}
        alone = (point for point, held in holders.items() if len(held) == 1 and held[0].name in running)
        self._alone = {point: self._alone.get(point, world.now) for point in alone}
        due_seconds = EVERY_SECONDS + LATE_SECONDS + judge.SLACK_SECONDS  # A lost copy shows at the next point.
        for point, since in self._alone.items():
            if world.now - since > due_seconds and has_whole(point, place := holders[point][0]):
                is_harmed = any(_is_harmed(point, each, point.began) for each in point.places if each.is_tampered)
                require(is_harmed, "RP12", f"only {place.name} has point {point.number}, in silence: {text}")

    def check_forgotten(self) -> None:
        """Require that no copy is claimed, once only the working host has been left for long."""
        said = self._world.status()[0]
        require(not (said.last_point and said.last_point.also_on), "RP12", f"a lost host counts: {said.text}")

    def check_warned(self) -> None:
        world, alone = self._world, None
        for point in reversed(world.ledger.points):
            if len(point.places) > 1:
                break
            alone = point
        # A new instance gives the others the whole time again, since they may have been as unable to run as it was.
        seconds = world.now - max(alone.seconds, self._turn[1]) if alone else 0
        if seconds > LATE_SECONDS + judge.SLACK_SECONDS:
            said, risks = world.status()
            is_named = risks.keys() & {RiskKind.POINT_COPIES, RiskKind.POINTS}
            require(is_named, "RP12", f"points are on one host for {seconds:.0f} s, in silence: {said.text}")

    def check_copied(self, since_seconds: float) -> None:
        """Require that each host with room has a point from after this time, at which all faults had ended."""
        world = self._world
        later = [point for point in world.ledger.points if point.seconds > since_seconds]
        for place in world.places.values():
            if not (place.is_destroyed or judge.is_tight(place)):
                is_copied = any(is_whole(point, place) or _is_harmed(point, place, point.began) for point in later)
                require(is_copied, "RP12", f"{place.name} copies no point: {world.status()[0].text}")
        living = [place for place in world.places.values() if not place.is_destroyed]
        if len(living) > 1 and not any(judge.is_tight(place) or place.has_rotted for place in living):
            said, risks = world.status()
            is_warned = RiskKind.POINT_COPIES in risks and not _has_unoffered(world)
            is_told = not is_warned and "only on host" not in said.text
            require(is_told, "RP12", f"the status knows of no copy: {said.text}, {risks}")

    def check_removals(self) -> None:
        """Require that there has been a warning if the bound has cost the last point before a loss."""
        world = self._world
        for loss in world.ledger.losses if judge.can_know_order(world, world.shop) else ():
            saved = loss.is_known and judge.saved_before(world, loss)
            if saved and not judge.exists(saved) and all(place.wiped < saved.arrived for place in saved.places):
                is_told = self._warned > saved.arrived or judge.is_saved_again(world.ledger.points, saved, loss.queue)
                require(is_told, "RP8", f"point {saved.number} of {saved.place.name} was removed in silence")

    def check_restore(self, outcome: Outcome) -> None:
        point = judge.source_of(self._world, outcome)
        error = outcome.said.rpartition("\n")[2]  # An earlier line may warn of another point.
        if point and outcome.code and ("is damaged" in error or "is missing" in error):
            is_sound = any(has_whole(point, place) for place in point.places if not place.is_away)
            require(not is_sound, "RP12", f"a sound copy of point {point.number} is not used: {outcome.said}")
