"""Draws ratios as bars that start at 1 on a logarithmic axis. The picture is an SVG that follows the reader's theme."""

from __future__ import annotations

import math
from html import escape

from .bars import Bar, Group

WIDTH = 820
MARGIN = 16
LABEL_RIGHT = 350
AXIS_LEFT = 400
AXIS_RIGHT = 790
TICKS = [0.25, 0.5, 1, 2, 4, 8, 16]
HEADER_HEIGHT = 48
TITLE_HEIGHT = 32
ROW_HEIGHT = 21
BAR_HEIGHT = 13

# The background is opaque, because the page around the picture can have another theme than the reader's system.
STYLE = """
svg { --paper: #ffffff; --ink: #1f2328; --faint: #59636e; --grid: #d1d9e0; --win: #0969da; --loss: #bc4c00; }
@media (prefers-color-scheme: dark) {
  svg { --paper: #0d1117; --ink: #f0f6fc; --faint: #9198a1; --grid: #3d444d; --win: #4493f8; --loss: #f0883e; }
}
text { font: 13px system-ui, sans-serif; fill: var(--ink); }
.title { font-weight: 600; }
.background { fill: var(--paper); }
.grid { stroke: var(--grid); }
.even { stroke: var(--faint); }
.win { fill: var(--win); }
.loss { fill: var(--loss); }
.faint { fill: var(--faint); }
"""


def draw(groups: list[Group]) -> str:
    parts = header()
    top = HEADER_HEIGHT
    for group in groups:
        parts.append(text(MARGIN, top + TITLE_HEIGHT - 10, group.title, "start", "title"))
        top += TITLE_HEIGHT
        parts += grid(top, top + ROW_HEIGHT * len(group.bars))
        for bar in group.bars:
            parts += row(bar, top)
            top += ROW_HEIGHT
    height = top + MARGIN
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        "<title>What a node gains and loses, as ratios to the usual way without it</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="background" width="{WIDTH}" height="{height}" rx="6"/>',
        *parts,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def header() -> list[str]:
    parts = [text(position(1) - 12, 22, "← worse", "end", "loss"), text(position(1) + 12, 22, "better with a node →", "start", "win")]
    return parts + [text(position(tick), HEADER_HEIGHT - 4, f"{tick}×", "middle", "faint") for tick in TICKS]


def grid(top: int, bottom: int) -> list[str]:
    return [f'<path class="{"even" if tick == 1 else "grid"}" d="M{position(tick):.1f} {top}V{bottom}"/>' for tick in TICKS]


def row(bar: Bar, top: int) -> list[str]:
    left, right = sorted([position(1), position(bar.ratio)])
    baseline = top + ROW_HEIGHT - 6
    if bar.ratio < 1:
        color = "loss"
        value = text(left - 5, baseline, f"{bar.ratio:.2f}", "end", color)
    else:
        color = "faint" if bar.is_paper else "win"
        value = text(right + 5, baseline, f"{bar.ratio:.1f}", "start", color)
    bar_top = top + (ROW_HEIGHT - BAR_HEIGHT) // 2
    shape = f'<rect class="{color}" x="{left:.1f}" y="{bar_top}" width="{right - left:.1f}" height="{BAR_HEIGHT}"/>'
    return [text(LABEL_RIGHT, baseline, bar.label, "end", "label"), shape, value]


def position(ratio: float) -> float:
    """Returns the x coordinate of a ratio."""
    if not TICKS[0] <= ratio <= TICKS[-1]:
        raise ValueError(f"the ratio {ratio:.2f} is outside of the axis; extend TICKS")
    share = math.log(ratio / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return AXIS_LEFT + share * (AXIS_RIGHT - AXIS_LEFT)


def text(x: float, y: float, words: str, anchor: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.1f}" y="{y}" text-anchor="{anchor}">{escape(words, quote=False)}</text>'
