"""The cells that no server can fix. They are reported, but do not fail a run. A lost write is never excused."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Limit:
    # Patterns for `client/route/work` and for the event's name.
    cells: str
    events: str
    # The place in the pinned version's source, and what the client does there.
    source: str
    # deploy/manual/clients.md gives the same advice.
    remedy: str
    # A pattern for the finding's text.
    finding: str = "recovered late|did not recover"

    def covers(self, cell: str, event: str, finding: str) -> bool:
        return all(map(re.fullmatch, (self.cells, self.events, self.finding), (cell, event, finding)))


LIMITS: dict[str, Limit] = {}
