"""Writes docs/reference and the benchmark results (`make docs`). `make lint` fails if one of them is out of date."""

from pathlib import Path
from typing import Final

from benchmarks import page, results
from docs.generators import commands, compatibility, limits, monitoring, reasons, resources, settings

DOCS: Final = Path(__file__).resolve().parent


def generated_pages() -> dict[str, str]:
    """Return the text of each generated page by its path below docs/."""
    generators = (commands, compatibility, limits, monitoring, reasons, resources, settings)
    pages = {
        f"reference/{name}": text for generator in generators for name, text in generator.pages().items()
    }
    readme, sizing_guide = (
        (DOCS / name).read_text(encoding="utf-8") for name in ("../README.md", "guides/sizing.md")
    )
    return pages | page.files(results.load(), readme, sizing_guide)


def main() -> None:
    """Write the pages."""
    for name, text in generated_pages().items():
        (DOCS / name).parent.mkdir(parents=True, exist_ok=True)
        (DOCS / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
