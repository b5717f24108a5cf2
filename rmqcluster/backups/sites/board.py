"""What two sites tell each other at their destination. Each object is encrypted, and contains its own name.

sites/term-NUMBER          see `deciding/terms.py`
sites/standby              the standby's last report
sites/remainder-NAME       the index of what a replaced site sends on; see `remainders.py`
sites/received-NAME        the serving site's receipt for that
remainders/NAME-BLOB       its messages
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from rmqcluster.backups.deciding.terms import Tenure, Term
from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.objects import Damaged
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.base.reports import known_fields
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.sites import StandbyNews
from rmqcluster.deploy.backups.keys import Undecryptable
from rmqcluster.destinations.storage import Storage

SITES = "sites"
STANDBY = f"{SITES}/standby"
_TERM = re.compile(rf"{SITES}/term-([0-9]{{10}})")


@dataclass(frozen=True, slots=True)
class BoardView:
    """The destination at one moment."""

    listing: PointListing
    tenure: Tenure
    names: frozenset[str]  # in the folder SITES


class SiteBoard:
    """Every method raises StorageFailed, Damaged, ForeignRepository or NewerPointFormat."""

    def __init__(self, repository: Repository, storage: Storage) -> None:
        self.repository = repository
        self.storage = storage
        self._terms: dict[str, Term] = {}

    def look(self) -> BoardView:
        """Read the points, and then the terms, so that the term of each point is among those."""
        listing = self.repository.listing()
        names = frozenset(self.storage.list(SITES))
        numbers = {name: int(match[1]) for name in sorted(names) if (match := _TERM.fullmatch(name))}
        self._terms = {name: term for name, term in self._terms.items() if name in numbers}
        for name in numbers.keys() - self._terms.keys():
            with suppress(Damaged):
                self._terms[name] = Term(**known_fields(Term, self.read(name)))
        terms = [self._terms[name] for name in numbers if name in self._terms]
        if numbers and list(numbers)[-1] not in self._terms:  # The earlier ones are outdated, so only points can tell.
            terms = []
        tenure = Tenure(terms, listing.points, max(numbers.values(), default=0), listing.highest_number)
        return BoardView(listing, tenure, names)

    def claim(self, term: Term) -> bool:
        """Write a term, and tell whether the destination has just that one under its number."""
        name = f"{SITES}/term-{term.number:010}"
        return self.create(name, asdict(term)) or Term(**known_fields(Term, self.read(name))) == term

    def standby(self, view: BoardView) -> StandbyNews | None:
        """Return the standby's last report, or None if the destination has no standby."""
        if STANDBY not in view.names:
            return None
        try:
            return StandbyNews(**known_fields(StandbyNews, self.read(STANDBY)))
        except Damaged as error:
            return StandbyNews(trouble=str(error))

    def report(self, news: StandbyNews) -> None:
        self.storage.put(STANDBY, self._sealed(STANDBY, asdict(news)))

    def forget_standby(self) -> None:
        self.storage.delete(STANDBY)

    def create(self, name: str, document: Mapping[str, Any]) -> bool:
        """Write an object, unless its name is taken. Tell whether it was written."""
        return self.storage.put_if_absent(name, self._sealed(name, document))

    def read(self, name: str) -> dict[str, Any]:
        with suppress(Undecryptable, ValueError):
            its_name, document = parse_json(objects.unsealed(self.repository.key, self.storage.get(name) or b""))
            if its_name == name:
                return dict(document)
        raise Damaged(self.storage, name, "is missing or damaged")

    def _sealed(self, name: str, document: Mapping[str, Any]) -> bytes:
        return objects.sealed(self.repository.key, json.dumps([name, document]).encode())
