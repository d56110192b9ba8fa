"""The page of reasons explains every reason, under an anchor that alerts and messages can link to."""

from enum import StrEnum
from pathlib import Path

import pytest
from docs.generators import reasons

from strandline_broker.problems import Kind
from strandline_cluster.model.table import NoteReason, TableReason
from strandline_cluster.reports.reasons import FindingReason, Reason
from strandline_workers.mirror.status import Reason as MirrorReason

DOCS = Path(__file__).parents[3] / "docs"


class Explained(StrEnum):
    FULL = "Full"
    """See the [runbook](docs/operations.md#a-disk-is-full)."""


class Unexplained(StrEnum):
    FIRST = "First"
    SECOND = "Second"
    """This docstring belongs to the second member."""
    LAST = "Last"


def test_every_reason_and_every_problem_has_one_section_with_its_advice() -> None:
    page = reasons.pages()["reasons.md"]
    for name in {*Reason, *Kind}:
        _, section = page.split(f"\n### {name}\n")
        assert Reason(name).advice in section.partition("\n#")[0]


@pytest.mark.parametrize(
    ("catalogue", "page", "heading"),
    [
        (FindingReason, "reference/reasons.md", "Other conditions"),
        (NoteReason, "reference/reasons.md", "Tables"),
        (TableReason, "guides/iceberg.md", "If the writer stalls"),
        (MirrorReason, "guides/migration.md", "Reasons"),
    ],
)
def test_the_linked_sections_have_the_other_reasons(
    catalogue: type[StrEnum], page: str, heading: str
) -> None:
    _, rest = (DOCS / page).read_text().split(f"\n## {heading}\n")
    section = rest.partition("\n## ")[0]
    assert [reason for reason in catalogue if f"`{reason}`" not in section] == []


def test_links_are_relative_to_the_page() -> None:
    assert reasons.meanings(Explained) == {"Full": "See the [runbook](../operations.md#a-disk-is-full)."}


def test_a_member_without_a_meaning_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"Unexplained\.FIRST, LAST$"):
        reasons.meanings(Unexplained)
