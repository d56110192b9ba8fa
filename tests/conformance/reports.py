"""Compares the JUnit reports of a run with the allow-lists and findings. Apart from reading files, this module is pure.

An allow-list names the tests that must pass, one id per line. A findings page lists every other test under a heading that
states the cause. Each list item starts with the id in backticks, where `*` is a wildcard.

- A heading that ends with `(factor 3)` applies only with three brokers.
- A heading that contains `(race)` lists tests that pass or fail by chance, because of a race in the suite or its client.
  Such a test never fails the run and never counts as passed.
"""

import xml.etree.ElementTree as ET
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from re import compile as regex
from typing import Final, NamedTuple

PASSED: Final = "passed"
_WORST: Final = (PASSED, "skipped", "failed", "error")
_ITEM: Final = regex(r"\s*[-*] `([^`]+)`")
RACE: Final = "(race)"
_FACTOR: Final = regex(r"\(factor ([0-9]+)\)$")


class Outcome(NamedTuple):
    """How one test ended; `status` is passed, failed, error or skipped."""

    test: str
    status: str
    seconds: float = 0.0
    message: str = ""


class Finding(NamedTuple):
    """A cause, and a pattern of the tests that do not pass because of it."""

    pattern: str
    cause: str

    def covers(self, test: str) -> bool:
        """Say whether this is the cause for a test; brackets are literal, only `*` is not."""
        return fnmatchcase(test, self.pattern.replace("[", "[[]"))

    @property
    def race(self) -> bool:
        """Whether the cause is a race in the suite or its client."""
        return RACE in self.cause


def read_junit(path: Path) -> dict[str, Outcome]:
    """Return the outcomes in a JUnit report; a test that is in it twice has its worst one.

    Raises FileNotFoundError or ParseError when the suite ended without a report.
    """
    outcomes: dict[str, Outcome] = {}
    for case in ET.parse(path).getroot().iter("testcase"):
        name = f"{case.get('classname', '')}::{case.get('name', '')}".removeprefix("::")
        status, message = PASSED, ""
        for element in case:
            kind = {"failure": "failed", "error": "error", "skipped": "skipped"}.get(element.tag, PASSED)
            if _WORST.index(kind) > _WORST.index(status):
                status, message = kind, (element.get("message") or element.text or "").strip()
        outcome = Outcome(name, status, float(case.get("time") or 0), message)
        before = outcomes.get(name)
        if before is None or _WORST.index(status) > _WORST.index(before.status):
            outcomes[name] = outcome
    return outcomes


def read_allow_list(path: Path) -> list[str]:
    """Return the ids of a list; empty lines and lines that start with # say nothing."""
    if not path.exists():
        return []
    lines = (line.strip() for line in path.read_text().splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def read_findings(path: Path, factor: int) -> list[Finding]:
    """Return what a findings page explains of a run at a replication factor."""
    findings = []
    cause = ""
    for line in path.read_text().splitlines() if path.exists() else []:
        if line.startswith("#"):
            cause = line.lstrip("#").strip()
        elif found := _ITEM.match(line):
            only = _FACTOR.search(cause)
            if only is None or int(only[1]) == factor:
                findings.append(Finding(found[1], cause))
    return findings


@dataclass(frozen=True, slots=True)
class Verdict:
    """A run held against its allow-list and findings. Only `regressions` and `unexplained` fail the target."""

    outcomes: Mapping[str, Outcome]
    regressions: tuple[str, ...]  # allowed, and did not pass or was not there
    unexplained: tuple[str, ...]  # did not pass, and no finding says why
    gained: tuple[str, ...]  # passed, and is not allowed yet
    stale: tuple[str, ...]  # patterns of findings that cover no test that did not pass
    racy: tuple[str, ...]  # has a known race, so its outcome is ignored

    @property
    def passed(self) -> int:
        """Number of tests that passed and have no known race."""
        return sum(
            outcome.status == PASSED and test not in self.racy for test, outcome in self.outcomes.items()
        )

    @property
    def good(self) -> bool:
        """Whether the target may be green."""
        return not self.regressions and not self.unexplained


def judge(
    outcomes: Mapping[str, Outcome],
    allowed: Iterable[str],
    findings: Iterable[Finding],
) -> Verdict:
    """Hold outcomes against what was expected."""
    findings = tuple(findings)
    allowed = set(allowed)
    racy = {test for test in outcomes if any(finding.race and finding.covers(test) for finding in findings)}
    passed = {test for test, outcome in outcomes.items() if outcome.status == PASSED} - racy
    missed = outcomes.keys() - passed
    causes = {test: [finding for finding in findings if finding.covers(test)] for test in missed}
    used = {finding.pattern for found in causes.values() for finding in found}
    return Verdict(
        outcomes=outcomes,
        regressions=tuple(sorted(allowed - passed - racy)),
        unexplained=tuple(sorted(test for test in missed - allowed if not causes[test])),
        gained=tuple(sorted(passed - allowed)),
        stale=tuple(finding.pattern for finding in findings if finding.pattern not in used),
        racy=tuple(sorted(racy)),
    )
