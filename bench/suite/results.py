"""The result file of a run, and the arithmetic that compares two of them."""

import json
import statistics
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path


class WrongResult(Exception):
    """A workload has completed, but its check failed."""


@dataclass
class Figure:
    """One row of a run. The unit "s" is a duration, and every other unit is a rate."""

    unit: str
    value: float
    """The median of `runs`."""
    runs: list[float] = field(default_factory=list)
    wall: float = 0
    """Seconds of all runs. `own`, `pids` and `other` are processor seconds within them."""
    own: float = 0
    pids: float = 0
    other: float = 0


@dataclass
class Result:
    label: str
    figures: dict[str, Figure] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)
    """The reason of each failed workload or check. It begins with the type of the exception."""
    setup: dict[str, str] = field(default_factory=dict)
    """The conditions of the run, such as the machine and the version."""

    def save(self, path: Path) -> None:
        replace(path, json.dumps(asdict(self), indent=1) + "\n")

    @staticmethod
    def load(path: Path) -> "Result":
        """Raises OSError or ValueError, each with the path."""
        try:
            data = json.loads(path.read_text())
            known = Figure.__dataclass_fields__
            figures = {
                name: Figure(**{key: figure[key] for key in known if key in figure})
                for name, figure in data["figures"].items()
            }
            return Result(data["label"], figures, data.get("errors", {}), data.get("setup", {}))
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise ValueError(f"{path} is not a result of fsbench, aged or together") from error


def replace(path: Path, text: str) -> None:
    """Writes a file, so that an interruption leaves either the old or the new content."""
    draft = path.with_name(path.name + ".new")
    draft.write_text(text, encoding="utf-8")
    draft.replace(path)


def median_of(passes: Sequence[Result]) -> Result:
    """Combines the passes of one suite on one system. A row has a figure only if every pass has one."""
    result = Result(passes[0].label, setup=passes[0].setup)
    for name in shared_rows(passes):
        values = [one.figures[name].value for one in passes]
        result.figures[name] = Figure(passes[0].figures[name].unit, statistics.median(values), values)
    for name in dict.fromkeys(name for one in passes for name in one.errors):
        errors = [one.errors[name] for one in passes if name in one.errors]
        result.errors[name] = errors[0] + (f" (in {len(errors)} of {len(passes)} passes)" if passes[1:] else "")
    return result


def combined(suites: Sequence[Sequence[Result]]) -> Result:
    """Combines the passes of each suite on one system. Raises ValueError if their conditions differ."""
    first, runs = suites[0][0], [one for passes in suites for one in passes]
    for condition, value in first.setup.items():
        if condition != "date" and any(one.setup.get(condition) != value for one in runs):
            raise ValueError(f"the results of {first.label} differ in their {condition}: measure again")
    dates = " ".join(sorted({one.setup["date"] for one in runs}))
    result = Result(first.label, setup=first.setup | {"date": dates, "passes": str(len(suites[0]))})
    for suite in map(median_of, suites):
        result.figures |= suite.figures
        result.errors |= suite.errors
    return result


def speed(figure: Figure, base: Figure) -> float:
    """Returns 2 if `figure` is twice as fast as `base`, whatever the unit."""
    return base.value / figure.value if figure.unit == "s" else figure.value / base.value


def shared_rows(results: Sequence[Result]) -> list[str]:
    """Returns the rows that every result has."""
    return [name for name in results[0].figures if all(name in result.figures for result in results)]


def mean_speed(result: Result, base: Result, rows: Iterable[str]) -> float:
    """Returns the geometric mean of the speeds in `rows`, of which there must be at least one."""
    return statistics.geometric_mean(speed(result.figures[name], base.figures[name]) for name in rows)


def median_speed(result: Result, base: Result, rows: Iterable[str]) -> float:
    """Returns the speed in the median row, which a few extreme rows cannot lift as they lift the mean."""
    return statistics.median(speed(result.figures[name], base.figures[name]) for name in rows)


def rounded(value: float, digits: int = 3) -> str:
    """Formats that many significant digits, without an exponent."""
    short = f"{value:.{digits - 1}e}"
    decimals = max(0, digits - 1 - int(short.partition("e")[2]))
    return f"{float(short):,.{decimals}f}"


def print_comparison(results: list[Result]) -> None:
    base, *others = results
    lines = [["row", "unit", *(one.label for one in results), *(f"{one.label} / {base.label}" for one in others)]]
    units = {name: figure.unit for one in results for name, figure in one.figures.items()}
    for name, unit in units.items():
        figures = [one.figures.get(name) for one in results]
        speeds = [f"{speed(figure, figures[0]):.2f}" if figure and figures[0] else "-" for figure in figures[1:]]
        lines.append([name, unit, *(rounded(figure.value) if figure else "-" for figure in figures), *speeds])
    rows = shared_rows(results)
    means = [f"{mean_speed(one, base, rows):.2f}" if rows else "-" for one in others]
    lines.append([f"geometric mean of {len(rows)}", "", *[""] * len(results), *means])
    first, *widths = (max(map(len, column)) for column in zip(*lines, strict=True))
    for name, *cells in lines:
        print(name.ljust(first), *map(str.rjust, cells, widths), sep="  ")
    for one in results:
        for name, error in one.errors.items():
            print(f"{one.label}: {name}: {error}")
