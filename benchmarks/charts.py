"""Draws grouped bar charts as SVG. The output is deterministic and readable on light and dark backgrounds."""

from collections.abc import Callable, Mapping
from xml.sax.saxutils import escape

_WIDTH, _LABEL_WIDTH, _VALUE_WIDTH = 760, 240, 90
_BAR_HEIGHT, _GROUP_GAP, _HEADER_HEIGHT = 17, 12, 62
_LEGEND_CHARACTER_WIDTH = 7
_TEXT_COLOR = "#767f8a"
# Okabe and Ito's palette, which colour-blind readers can distinguish.
_COLORS = ("#0072b2", "#56b4e9", "#009e73", "#cc79a7")
_KAFKA_COLOR = "#e69f00"


def bar_chart(
    title: str, groups: Mapping[str, Mapping[str, float]], format_value: Callable[[float], str]
) -> str:
    """Return a chart with a group of bars for each row. `groups` maps row titles to values by system."""
    systems = list(dict.fromkeys(system for values in groups.values() for system in values))
    colors = {
        system: _KAFKA_COLOR if system.startswith("Kafka") else _COLORS[index % len(_COLORS)]
        for index, system in enumerate(systems)
    }
    largest = max((value for values in groups.values() for value in values.values()), default=0) or 1.0
    parts = [_text(0, 18, title, 'font-size="15" font-weight="600"')]
    x = 0
    for system, color in colors.items():
        parts += [_bar(x, 31, 12, 12, color), _text(x + 17, 42, system)]
        x += 36 + _LEGEND_CHARACTER_WIDTH * len(system)
    y = _HEADER_HEIGHT
    for row, values in groups.items():
        parts.append(
            _text(_LABEL_WIDTH - 10, y + 4 + _BAR_HEIGHT * len(values) // 2, row, 'text-anchor="end"')
        )
        for system, value in values.items():
            width = max(1, round((_WIDTH - _LABEL_WIDTH - _VALUE_WIDTH) * value / largest))
            parts.append(_bar(_LABEL_WIDTH, y, width, _BAR_HEIGHT - 3, colors[system]))
            parts.append(_text(_LABEL_WIDTH + width + 6, y + 12, format_value(value)))
            y += _BAR_HEIGHT
        y += _GROUP_GAP
    header = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y}" viewBox="0 0 {_WIDTH} {y}" role="img" '
        f'font-family="system-ui, sans-serif" font-size="13" fill="{_TEXT_COLOR}">'
    )
    return "\n".join([header, f"<title>{escape(title)}</title>", *parts, "</svg>\n"])


def _bar(x: int, y: int, width: int, height: int, color: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width}" height="{height}" rx="2" fill="{color}"/>'


def _text(x: int, y: int, content: str, attributes: str = "") -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{escape(content)}</text>'
