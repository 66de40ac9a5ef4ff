"""What each table was measured on.

The page states the most common machine and versions once. Each table names its programs, so its own versions can be
looked up there. A table that was measured on anything else states that in full.
"""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from .programs import BenchError, Kind

BASALT = Kind.BASALT.value


@dataclass(frozen=True)
class Origin:
    machine: str
    # By program, starting with Basalt.
    versions: dict[str, str]

    def __str__(self) -> str:
        return f"{self.machine}, with {', '.join(f'{name} {version}' for name, version in self.versions.items())}"

    def sentence(self) -> str:
        return f"Measured on {self}."

    def covers(self, other: "Origin") -> bool:
        return self.machine == other.machine and other.versions.items() <= self.versions.items()


def parse_origin(text: str) -> Origin | None:
    """Returns the origin in the first sentence that `Origin.sentence` has written."""
    found = re.search(r"Measured on (.+?), with (.+?)\.(?: |$)", " ".join(text.split()))
    return Origin(found[1], dict(program.split(" ", 1) for program in found[2].split(", "))) if found else None


def common_origin(origins: Sequence[Origin]) -> Origin:
    """Returns the most frequent machine and build. It covers at least one of the origins."""
    builds = [(origin.machine, origin.versions[BASALT]) for origin in origins]
    [(common, _)] = Counter(builds).most_common(1)
    candidates = [origin for origin, build in zip(origins, builds, strict=True) if build == common]
    versions: dict[str, str] = {}
    # If a peer ran in several versions, the one that more tables share comes first.
    for origin in sorted(candidates, key=candidates.count, reverse=True):
        if all(versions.get(name, version) == version for name, version in origin.versions.items()):
            versions |= origin.versions
    return Origin(common[0], versions)


@dataclass(frozen=True)
class Caption:
    origin: Origin
    # The rounds and sizes.
    settings: str

    def format(self, section: str, common: Origin | None = None) -> str:
        line = f"Section `{section}` ({', '.join(self.origin.versions)}){self.settings and ': '}{self.settings}."
        return line if common and common.covers(self.origin) else f"{line}\n{self.origin.sentence()}"


def parse_caption(section: str, text: str, common: Origin | None) -> Caption:
    found = re.search(r"^Section `[\w-]+` \((.+?)\)(?:: (.*))?\.$", text, re.MULTILINE)
    if not found:
        raise BenchError(f"the table {section} lacks its caption")
    programs, settings = found[1].split(", "), found[2] or ""
    if own := parse_origin(text):
        return Caption(own, settings)
    if not common or any(name not in common.versions for name in programs):
        raise BenchError(f"neither the table {section} nor the summary states its machine and versions")
    return Caption(Origin(common.machine, {name: common.versions[name] for name in programs}), settings)
