"""Draws ratios as bars that start at 1 on a logarithmic axis. The picture is an SVG without CSS, which some renderers lack."""

from __future__ import annotations

import math
from html import escape

from .bars import Bar, Group
from .figure import Figure

WIDTH = 930
MARGIN = 16
LABEL_RIGHT = 416
AXIS_LEFT = 450
AXIS_RIGHT = 776
VALUE_RIGHT = 818
TICKS = [0.25, 0.5, 1, 2, 4, 8, 16]
HEADER_HEIGHT = 48
TITLE_HEIGHT = 30
ROW_HEIGHT = 27
BAR_HEIGHT = 13
# Half the height of the mark at each end of a range.
CAP_HEIGHT = 3

# The background is opaque, because the page around the picture can have a dark theme.
BACKGROUND = "#ffffff"
INK = "#1f2328"
FAINT = "#59636e"
GRID = "#d1d9e0"
WIN = "#0969da"
LOSS = "#bc4c00"
FONT = 'font-family="system-ui, Helvetica, Arial, sans-serif" font-size="13"'
BOLD = ' font-weight="bold"'
SMALL = ' font-size="10"'


def draw(groups: list[Group]) -> str:
    parts = header()
    top = HEADER_HEIGHT
    for group in groups:
        parts.append(text(MARGIN, top + TITLE_HEIGHT - 10, group.title, "start", INK, BOLD))
        top += TITLE_HEIGHT
        parts += grid(top, top + ROW_HEIGHT * len(group.bars))
        for bar in group.bars:
            parts += row(bar, top)
            top += ROW_HEIGHT
    height = top + MARGIN
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" {FONT}>',
        "<title>What a node gains and loses, as ratios to the usual way without it</title>",
        f'<rect fill="{BACKGROUND}" width="{WIDTH}" height="{height}" rx="6"/>',
        *parts,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def header() -> list[str]:
    baseline = HEADER_HEIGHT - 4
    return [
        text(position(1) - 12, 22, "← worse", "end", LOSS),
        text(position(1) + 12, 22, "better with a node →", "start", WIN),
        text(LABEL_RIGHT, baseline, "small print: the settings beyond the defaults", "end", FAINT, SMALL),
        *(text(position(tick), baseline, f"{tick}×", "middle", FAINT) for tick in TICKS),
        text(VALUE_RIGHT + 8, baseline, "range", "start", FAINT),
    ]


def grid(top: int, bottom: int) -> list[str]:
    return [f'<path stroke="{FAINT if tick == 1 else GRID}" d="M{position(tick):.1f} {top}V{bottom}"/>' for tick in TICKS]


def row(bar: Bar, top: int) -> list[str]:
    ratio = bar.ratio
    if not TICKS[0] <= ratio.median <= TICKS[-1]:
        raise ValueError(f"the ratio {ratio.median:.2f} is outside of the axis; extend TICKS")
    middle = top + ROW_HEIGHT // 2
    baseline = middle + 5
    left, right = sorted([position(1), position(ratio.median)])
    parts = [
        *label(bar, baseline),
        f'<rect fill="{color(bar)}" x="{left:.1f}" y="{middle - BAR_HEIGHT / 2}" width="{right - left:.1f}" height="{BAR_HEIGHT}"/>',
        text(VALUE_RIGHT, baseline, number(ratio.median), "end", color(bar)),
    ]
    if not bar.is_paper:
        parts.append(range_line(ratio, middle))
        parts.append(text(VALUE_RIGHT + 8, baseline, f"{number(ratio.least)} to {number(ratio.greatest)}", "start", FAINT))
    return parts


def label(bar: Bar, baseline: int) -> list[str]:
    if not bar.settings:
        return [text(LABEL_RIGHT, baseline, bar.label, "end", INK)]
    return [text(LABEL_RIGHT, baseline - 5, bar.label, "end", INK), text(LABEL_RIGHT, baseline + 6, bar.settings, "end", FAINT, SMALL)]


def color(bar: Bar) -> str:
    if bar.is_paper:
        return FAINT
    return LOSS if bar.ratio.median < 1 else WIN


def range_line(ratio: Figure, y: int) -> str:
    """Returns a line from the least to the greatest ratio. An end beyond the axis gets no mark."""
    path = f"M{position(max(ratio.least, TICKS[0])):.1f} {y}H{position(min(ratio.greatest, TICKS[-1])):.1f}"
    for end in [ratio.least, ratio.greatest]:
        if TICKS[0] <= end <= TICKS[-1]:
            path += f"M{position(end):.1f} {y - CAP_HEIGHT}v{2 * CAP_HEIGHT}"
    return f'<path stroke="{INK}" d="{path}"/>'


def number(ratio: float) -> str:
    if ratio >= 10:
        return f"{ratio:.0f}"
    return f"{ratio:.1f}" if ratio >= 2 else f"{ratio:.2f}"


def position(ratio: float) -> float:
    """Returns the x coordinate of a ratio."""
    share = math.log(ratio / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return AXIS_LEFT + share * (AXIS_RIGHT - AXIS_LEFT)


def text(x: float, y: float, words: str, anchor: str, fill: str, font: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y}" text-anchor="{anchor}" fill="{fill}"{font}>{escape(words, quote=False)}</text>'
