"""Draws one panel of bars for each group of rows, as SVG."""

from html import escape

from .results import Result, mean_speed, rounded, shared_rows
from .rows import GROUPS

MARGIN, HEAD, PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH_MAX, LINE = 24, 72, 410, 108, 220, 20

# The chart paints its own background, so it is readable even if the page's theme differs from the system's.
STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 16px }
.title, .strong { font-weight: 600 }
.note { fill: #59636e }
.page { fill: #ffffff }
.peer { fill: #8c959f }
.dfs { fill: #0969da }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc }
  .note { fill: #9198a1 }
  .page { fill: #0d1117 }
  .peer { fill: #656c76 }
  .dfs { fill: #4493f8 }
}
"""


def text(x: float, y: float, content: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}">{escape(content)}</text>'


def panel(x: int, y: int, title: str, base: Result, own: list[Result], peers: list[Result]) -> list[str]:
    group, systems = GROUPS[title], own + peers
    rows = [name for name in shared_rows([base, *systems]) if name in group]
    if len(rows) < len(group):
        title += f" ({len(rows)} of {len(group)} rows)"
    shapes = [text(x, y, title, "strong")]
    if not rows:
        return shapes
    means = [mean_speed(system, base, rows) for system in systems]
    for index, (system, mean) in enumerate(zip(systems, means, strict=True)):
        top, width = y + 10 + index * LINE, max(1, BAR_WIDTH_MAX * mean / max(means))
        bar, label = ("dfs" if index < len(own) else "peer"), ("note" if index else "strong")
        shapes += [
            text(x, top + 12, system.label, label),
            f'<rect x="{x + LABEL_WIDTH}" y="{top}" width="{width:.1f}" height="14" rx="2" class="{bar}"/>',
            text(x + LABEL_WIDTH + width + 6, top + 12, f"{rounded(100 * mean, digits=2)} %", label),
        ]
    return shapes


def chart(base: Result, own: list[Result], peers: list[Result]) -> str:
    panel_height = 44 + LINE * len(own + peers)
    width, height = MARGIN + 2 * PANEL_WIDTH, HEAD + panel_height * ((len(GROUPS) + 1) // 2)
    title = f"Speed with three copies, in percent of local {base.label}"
    note = "Longer is faster. Each bar is the geometric mean of a group of rows. Each panel has its own scale."
    size = f'width="{width}" height="{height}"'
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {height}" role="img">',
        f"<title>{escape(title)}</title>",
        f"<style>{STYLE}</style>",
        f'<rect {size} rx="6" class="page"/>',
        text(MARGIN, 32, title, "title"),
        text(MARGIN, 52, note, "note"),
    ]
    for index, group in enumerate(GROUPS):
        line, column = divmod(index, 2)
        shapes += panel(MARGIN + column * PANEL_WIDTH, HEAD + 16 + line * panel_height, group, base, own, peers)
    return "\n".join([*shapes, "</svg>", ""])
