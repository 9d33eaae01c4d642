#!/usr/bin/env python3
"""Draws the chart of a comparison with other brokers: `charts.py docs/figures/peers.md > docs/figures/peers.svg`.

The input is a page that a benchmark script has written: a heading, a line about the run, and Markdown tables. A cell has the
form "median (least–greatest)". Smaller values are better in every column that is drawn.
"""

import argparse
import math
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape
from pathlib import Path

# Headings by which the tables of the two scripts are recognised.
PEERS_RATIO = "glocal / this"
FAIRNESS_LATENCY = "p99 beside the flood, ms"

# Sizes in pixels.
MARGIN, HEADER, PANEL_HEADER, ROW = 16, 56, 42, 19
PLOT_WIDTH, VALUE_WIDTH, CHARACTER_WIDTH = 220, 56, 6.4
PAGE_WIDTH_MAX = 1000

OURS, THEIRS, INK, FAINT, GRID = "#0b6bcb", "#a3acb7", "#1f2328", "#59636e", "#d8dee4"


@dataclass(frozen=True)
class Row:
    """Result of one broker. `spread` is (median, least, greatest), or `None` if the cell has words instead of figures."""

    broker: str
    shown: str
    spread: tuple[float, float, float] | None


@dataclass(frozen=True)
class Panel:
    """One measure of several brokers."""

    title: str
    unit: str
    rows: list[Row]
    logarithmic: bool = False


def read_row(broker: str, cell: str) -> Row:
    found = re.fullmatch(r"([\d.]+) \(([\d.]+)–([\d.]+)\)", cell)
    if not found:
        return Row(broker, cell or "no result", None)
    return Row(broker, found[1], (float(found[1]), float(found[2]), float(found[3])))


def read_panels(page: str) -> Iterator[Panel]:
    for table in re.findall(r"(?:^\|.*\n?)+", page, re.MULTILINE):
        head, _, *body = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        if FAIRNESS_LATENCY in head:
            column = head.index(FAIRNESS_LATENCY)
            for link in dict.fromkeys(cells[0] for cells in body):
                rows = [read_row(cells[1], cells[column]) for cells in body if cells[0] == link]
                yield Panel(f"link: {link}", f"{FAIRNESS_LATENCY}; logarithmic scale", rows, logarithmic=True)
        elif head[-1] == PEERS_RATIO and len(body) > 1:
            # The ratio compares the column before it. A table with one broker compares nothing.
            yield Panel(head[0], head[-2], [read_row(cells[0], cells[-2]) for cells in body])


def text(x: float, y: float, words: str, colour: str = INK, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" fill="{colour}"{style}>{escape(words)}</text>'


def line(x1: float, y1: float, x2: float, y2: float, colour: str) -> str:
    return f'<line x1="{x1:.1f}" y1="{y1:.0f}" x2="{x2:.1f}" y2="{y2:.0f}" stroke="{colour}"/>'


def draw_panel(panel: Panel, label_width: float) -> Iterator[str]:
    values = [value for row in panel.rows for value in row.spread or () if value > 0] or [1.0]
    low = math.floor(math.log10(min(values)))
    high = math.floor(math.log10(max(values))) + 1

    def place(value: float) -> float:
        if panel.logarithmic:
            return label_width + PLOT_WIDTH * (math.log10(max(value, 10.0**low)) - low) / (high - low)
        return label_width + PLOT_WIDTH * value / max(values)

    yield text(0, 14, panel.title, style=' font-size="14" font-weight="bold"')
    yield text(0, 31, panel.unit, FAINT)
    bottom = PANEL_HEADER + ROW * len(panel.rows)
    for tick in [10.0**power for power in range(low, high + 1)] if panel.logarithmic else []:
        yield line(place(tick), PANEL_HEADER, place(tick), bottom, GRID)
        yield text(place(tick), bottom + 13, f"{tick:g}", FAINT, ' text-anchor="middle"')
    for number, row in enumerate(panel.rows):
        y = PANEL_HEADER + ROW * number + ROW // 2
        colour = OURS if row.broker.startswith("glocal") else THEIRS
        yield text(label_width - 8, y + 4, row.broker, style=' text-anchor="end"')
        if row.spread is None:
            yield text(label_width, y + 4, row.shown, FAINT)
            continue
        median, least, greatest = map(place, row.spread)
        # The length of a bar means nothing on a logarithmic scale.
        if panel.logarithmic:
            yield f'<circle cx="{median:.1f}" cy="{y}" r="5" fill="{colour}"/>'
        else:
            length = median - label_width
            yield f'<rect x="{label_width}" y="{y - 6}" width="{length:.1f}" height="12" fill="{colour}"/>'
        yield line(least, y, greatest, y, INK)
        yield text(greatest + 8, y + 4, row.shown)


def draw(page: str) -> str:
    """Returns the SVG text for a page of figures. Raises `ValueError` if the page has no heading or no line about the run."""
    heading, caption, *_ = (words for words in page.splitlines() if words and not words.startswith(("<!--", "|")))
    title = heading.removeprefix("# ")
    panels = list(read_panels(page))
    label_width = round(CHARACTER_WIDTH * max((len(row.broker) for panel in panels for row in panel.rows), default=0))
    panel_width = label_width + PLOT_WIDTH + VALUE_WIDTH + MARGIN
    columns = max(1, PAGE_WIDTH_MAX // panel_width)
    parts = [
        text(MARGIN, 26, f"{title}: less is better", style=' font-size="16" font-weight="bold"'),
        text(MARGIN, 44, caption, FAINT),
    ]
    top = HEADER
    for first in range(0, len(panels), columns):
        beside = panels[first : first + columns]
        for column, panel in enumerate(beside):
            parts.append(f'<g transform="translate({MARGIN + column * panel_width} {top})">')
            parts.extend(draw_panel(panel, label_width))
            parts.append("</g>")
        top += PANEL_HEADER + ROW * (1 + max(len(panel.rows) for panel in beside)) + 4
    width = 2 * MARGIN + max(columns * panel_width, round(CHARACTER_WIDTH * len(caption)))
    size = f'width="{width}" height="{top}" viewBox="0 0 {width} {top}"'
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="Helvetica, Arial, sans-serif" font-size="12">',
        f"<title>{escape(title)}</title>",
        # An opaque background keeps the text readable on a dark page.
        '<rect width="100%" height="100%" fill="white"/>',
        *parts,
        "</svg>\n",
    ])


def main() -> None:
    parser = argparse.ArgumentParser(description="Prints the SVG chart for a page in docs/figures.")
    parser.add_argument("figures", type=Path)
    figures: Path = parser.parse_args().figures
    try:
        sys.stdout.buffer.write(draw(figures.read_text(encoding="utf-8")).encode())
    except (OSError, ValueError) as error:
        sys.exit(f"error: {figures} is not a page of figures: {error}")


if __name__ == "__main__":
    main()
