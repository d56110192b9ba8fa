"""The differential test permits exactly the differences from Kafka that the manual lists. This needs no Kafka."""

from pathlib import Path

from tests.foreign.differential.permitted import PERMITTED

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "api-differences.md"


def test_the_permitted_differences_are_the_documented_ones():
    page = PAGE.read_text(encoding="utf-8")
    for api, rules in PERMITTED.items():
        section = page.partition(f"## {api}\n")[2].partition("\n## ")[0]
        for beginning, item in zip(rules, section.split("\n- ")[1:], strict=True):
            assert item.startswith(beginning)
