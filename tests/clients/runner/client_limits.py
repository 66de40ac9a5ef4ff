"""The cells that no server can fix. They are reported, but do not fail a run. A lost write is never excused."""

import re
from dataclasses import dataclass

from .cells import Cell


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
    # Whether --timeouts applies the remedy, and must therefore meet the goal.
    ends_with_timeouts: bool = True

    def covers(self, cell: Cell, event: str, finding: str) -> bool:
        if cell.has_timeouts and self.ends_with_timeouts:
            return False
        return all(map(re.fullmatch, (self.cells, self.events, self.finding), (cell.name, event, finding)))


LIMITS: dict[str, Limit] = {}
