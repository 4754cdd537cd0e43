"""Turns the results of all systems into the summary, the table of all rows, the chart, and the normal figures of `dfs bench`."""

import textwrap
from dataclasses import dataclass
from pathlib import Path

from .chart import chart
from .harness import SIZES
from .results import Result, WrongResult, mean_speed, median_speed, replace, rounded, shared_rows, speed
from .rows import GROUPS, NORMAL_ROWS, ROWS, SUITE_LABELS, SUITES

PAGE, CHART, NORMAL = Path("docs/benchmarks.md"), Path("docs/benchmarks.svg"), Path("dfs-cli/src/commands/bench/normal.rs")
TABLE = Path("bench/results.md")
BEGIN, END = "<!-- begin: written by scripts/bench --peers -->", "<!-- end: written by scripts/bench --peers -->"

# Results are comparable only if these parts of their setups are equal.
CONDITIONS = "machine", "sizes", "workloads", "passes"

# The cell of a row without a figure, by the type of its error. Any other error shows as "failed".
VERDICTS = {WrongResult.__name__: "wrong", TimeoutError.__name__: "hung"}


@dataclass
class Comparison:
    base: Result
    dfs: Result
    """dfs with three masters. Every ratio refers to it."""
    one_master: Result
    peers: list[Result]

    def __post_init__(self) -> None:
        for result in self.results():
            for condition in CONDITIONS:
                if result.setup[condition] != self.dfs.setup[condition]:
                    raise ValueError(f"{result.label} and dfs differ in their {condition}: measure again")
        if self.dfs.setup["system"] != self.one_master.setup["system"]:
            raise ValueError("the two results of dfs come from different builds: measure again")
        for result in self.base, self.dfs, self.one_master:
            if missing := [name for name in ROWS if name not in result.figures]:
                raise ValueError(f"{result.label} has no figure for {', '.join(missing)}")
        for peer in self.peers:
            if not peer.figures:
                raise ValueError(f"{peer.label} has no figures")

    def results(self) -> list[Result]:
        return [self.base, self.dfs, self.one_master, *self.peers]

    def chart(self) -> str:
        return chart(self.base, [self.dfs, self.one_master], self.peers)

    def lead(self, name: str) -> float | None:
        """Returns the speed of dfs relative to the fastest peer that completed the row."""
        figures = [peer.figures[name] for peer in self.peers if name in peer.figures]
        return min((speed(self.dfs.figures[name], figure) for figure in figures), default=None)

    def is_behind(self, name: str) -> bool:
        return (self.lead(name) or 1) < 1


def line(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def table_row(comparison: Comparison, name: str, label: str) -> str:
    rivals = [result.figures[name] for result in (comparison.dfs, *comparison.peers) if name in result.figures]
    cells = []
    for result in comparison.results():
        figure = result.figures.get(name)
        if figure is None:
            cells.append(VERDICTS.get(result.errors.get(name, "").partition(":")[0], "failed"))
        elif any(figure is one for one in rivals) and all(speed(figure, other) >= 1 for other in rivals):
            cells.append(f"**{rounded(figure.value)}**")
        else:
            cells.append(rounded(figure.value))
    lead = comparison.lead(name)
    ratio = "" if lead is None else f"{lead:.2f}{' ▼' if comparison.is_behind(name) else ''}"
    return line(label, comparison.dfs.figures[name].unit, *cells, ratio)


def table(comparison: Comparison) -> str:
    results = comparison.results()
    lines = [
        line("workload", "unit", *(result.label for result in results), "dfs / best peer"),
        "|---|---|" + "---:|" * (len(results) + 1),
    ]
    for title, rows in GROUPS.items():
        lines.append(line(f"**{title}**", *[""] * (len(results) + 2)))
        lines += [table_row(comparison, name, label) for name, label in rows.items()]
    if shared := shared_rows(results):
        means = [100 * mean_speed(result, comparison.base, shared) for result in results]
        title, unit = f"**Geometric mean of {len(shared)} rows**", f"% of {comparison.base.label}"
        lines.append(line(title, unit, *map(rounded, means), f"{means[1] / max(means[3:]):.2f}"))
        medians = [100 * median_speed(result, comparison.base, shared) for result in results]
        # A ratio of two medians would compare different rows.
        lead = median_speed(comparison.dfs, results[means.index(max(means[3:]), 3)], shared)
        lines.append(line("**Median row**", unit, *map(rounded, medians), f"{lead:.2f}"))
    return "\n".join(lines)


def pair_cell(dfs: Result, other: Result, rows: list[str]) -> str:
    shared = [name for name in rows if name in other.figures]
    if not shared:
        return "no rows"
    ahead = sum(speed(dfs.figures[name], other.figures[name]) > 1 for name in shared)
    mean, median = mean_speed(dfs, other, shared), median_speed(dfs, other, shared)
    return f"{rounded(mean)} / {rounded(median)} ({ahead} of {len(shared)})"


def pair_table(comparison: Comparison) -> str:
    """Compares dfs with each other system, so that one peer's failure removes no row from another's mean."""
    others = [comparison.base, comparison.one_master, *comparison.peers]
    lines = [line("work", *(other.label for other in others)), "|---|" + "---:|" * len(others)]
    for suite, rows in SUITES.items():
        lines.append(line(SUITE_LABELS[suite], *(pair_cell(comparison.dfs, other, rows) for other in others)))
    return "\n".join(lines)


def defeats(comparison: Comparison) -> str:
    """Lists the rows in which a peer is faster."""
    lines = [line("dfs is slower in", "than", "dfs's speed"), "|---|---|---:|"]
    for title, rows in GROUPS.items():
        for name in filter(comparison.is_behind, rows):
            own = comparison.dfs.figures[name]
            lead, peer = min((speed(own, one.figures[name]), one.label) for one in comparison.peers if name in one.figures)
            lines.append(line(f"{title}: {rows[name]}", peer, f"{lead:.2f}"))
    return "\n".join(lines)


def failures(peer: Result) -> str:
    def short(error: str) -> str:
        return textwrap.shorten(error.replace("`", " "), 200, placeholder=" ...")

    errors = "; ".join(f"`{name}`, with `{short(error)}`" for name, error in peer.errors.items())
    return f"- **Failed on {peer.label} {peer.setup['version']}** ({peer.setup['options']}): {errors}."


def conditions(comparison: Comparison) -> str:
    setup = comparison.dfs.setup
    dates = sorted({date for result in comparison.results() for date in result.setup["date"].split()})
    passes = "one pass" if setup["passes"] == "1" else f"the medians of {setup['passes']} passes"
    peers = ", ".join(f"{peer.label} {peer.setup['version']}" for peer in comparison.peers)
    return (
        f"The figures are {passes} of dfs {setup['version']}, {peers}. "
        f"They were measured on {setup['machine']}, on {dates[0]}{f' to {dates[-1]}' if dates[1:] else ''}."
    )


def sizes_of(comparison: Comparison) -> str:
    sizes = SIZES[comparison.dfs.setup["sizes"]]
    return (
        f"- **Sizes:** a large file has {sizes.big_mib:,} MiB, or {sizes.stream_mib:,} MiB if there are four. "
        f"Random access lasts {sizes.fio_seconds} s. One process handles {sizes.names:,} names, and eight handle "
        f"{sizes.names_each_of_8:,} each. The large directory has {sizes.big_directory:,} names, and there are "
        f"{sizes.small_files:,} files of 4 KiB. A new tree has {sizes.tree_files:,} header files. "
        f"An old tree has {sizes.aged_files:,}, and has rested for {sizes.rest_seconds} s. "
        f"A job on three mounts lasts up to {sizes.together_seconds} s."
    )


def wrapped(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def section(comparison: Comparison) -> str:
    """Returns the page's text between the markers."""
    pairs = (
        "The table has the speed of dfs with three masters relative to each other system, so above 1 dfs is faster. "
        "Each cell has the geometric mean of the rows that both completed, and then the median row. "
        "The brackets count the rows in which dfs is faster."
    )
    behind = f"A peer is faster than dfs in {sum(map(comparison.is_behind, ROWS))} of [{len(ROWS)} rows](../{TABLE})."
    image = f"![Speed of dfs and its peers in each group of rows]({CHART.name})"
    parts = [image, wrapped(pairs), pair_table(comparison), behind, defeats(comparison), wrapped(conditions(comparison))]
    return "\n\n".join(parts) + "\n"


def all_rows(comparison: Comparison) -> str:
    legend = (
        f"`scripts/bench --peers` writes this file, and [{PAGE.name}](../{PAGE}) has the summary and the method. "
        "Lower is better for rows in seconds, and higher for all others. The best distributed system of each row is bold. "
        "The last column is a ratio of speeds, with the mark ▼ where a peer is faster. "
        "Marks, bold figures and ratios refer to dfs with three masters."
    )
    gaps = (
        'A cell says "wrong" if the check of the result failed, "hung" after the time limit, and "failed" after '
        "another error. One such pass suffices. The chart and the table's last two lines omit that row for all systems. "
        "Those lines compare dfs with the peer that has the best mean."
    )
    notes = [sizes_of(comparison), *(failures(peer) for peer in comparison.peers if peer.errors)]
    parts = ["# All rows of five systems", wrapped(legend), wrapped(gaps), table(comparison)]
    return "\n\n".join([*parts, "\n".join(wrapped(note, "  ") for note in notes)]) + "\n"


def normal_figures(dfs: Result) -> str:
    lines = [
        f"//! The figures of dfs in {TABLE}, rounded to two digits.",
        "//!",
        "//! `scripts/bench --peers` writes this file together with that table. Do not edit it.",
        "",
    ]
    for name in NORMAL_ROWS:
        value = max(1, round(float(f"{dfs.figures[name].value:.1e}")))
        lines.append(f"pub(super) const {name.upper()}: u32 = {value:_};")
    return "\n".join([*lines, ""])


def write_draft(comparison: Comparison, folder: Path) -> Path:
    replace(folder / CHART.name, comparison.chart())
    replace(folder / TABLE.name, all_rows(comparison))
    replace(folder / PAGE.name, section(comparison))
    return folder / PAGE.name


def publish(comparison: Comparison, project: Path) -> None:
    """Writes `PAGE`, `TABLE`, `CHART` and `NORMAL`, or raises ValueError before it writes any."""
    if comparison.dfs.setup["sizes"] != "full":
        raise ValueError("only a run of the full sizes is published")
    before, _, rest = (project / PAGE).read_text(encoding="utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise ValueError(f"{PAGE} lacks the lines {BEGIN} and {END}: add them, and use --report")
    replace(project / CHART, comparison.chart())
    replace(project / TABLE, all_rows(comparison))
    replace(project / NORMAL, normal_figures(comparison.dfs))
    replace(project / PAGE, f"{before}{BEGIN}\n\n{section(comparison)}\n{END}{after}")
