"""Tests the table, the chart and the comparison of results, with invented figures, and the published page."""

import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

from suite.report import BEGIN, CHART, END, NORMAL, PAGE, Comparison, publish
from suite.results import Figure, Result, rounded
from suite.rows import GROUPS, NORMAL_ROWS, ROWS
from suite.systems import BENCH, PROJECT

SVG = "{http://www.w3.org/2000/svg}"


def result(label: str, speed: float, sizes: str = "full") -> Result:
    """Returns a system that has `speed` times the speed of the baseline in every row."""
    figures = {name: Figure("s", 1 / speed) if "aged" in name else Figure("ops/s", 5000 * speed) for name in ROWS}
    setup = {"machine": "a laptop", "sizes": sizes, "workloads": "1", "version": "1.2 (abc)", "date": "2000-01-02"}
    return Result(label, figures, setup=setup)


class Report(unittest.TestCase):
    def setUp(self) -> None:
        self.project = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.project)
        for path in PAGE, NORMAL:
            (self.project / path).parent.mkdir(parents=True)
        (self.project / PAGE).write_text(f"before\n{BEGIN}\nstale\n{END}\nafter\n")
        self.base, self.dfs = result("ext4", 1), result("dfs", 0.25)
        self.peers = [result("A&B", 0.1), result("C", 0.05)]

    def page(self) -> str:
        publish(Comparison(self.base, self.dfs, self.peers), self.project)
        return (self.project / PAGE).read_text(encoding="utf-8")

    def assert_refused(self, reason: str) -> None:
        before = (self.project / PAGE).read_bytes()
        self.assertRaisesRegex(ValueError, reason, self.page)
        self.assertEqual((self.project / PAGE).read_bytes(), before)
        self.assertFalse((self.project / CHART).exists() or (self.project / NORMAL).exists())

    def test_only_the_text_between_the_markers_changes(self) -> None:
        page = self.page()
        self.assertTrue(page.startswith(f"before\n{BEGIN}\n") and page.endswith(f"\n{END}\nafter\n"))
        self.assertNotIn("stale", page)
        for fact in "a laptop", "commit 1.2 (abc)", "2000-01-02":
            self.assertIn(fact, page)
        self.assertEqual(self.page(), page)

    def test_the_best_is_the_highest_rate_or_the_shortest_time(self) -> None:
        self.peers[1].figures["aged_chmod_r"].value = 2
        page = self.page()
        self.assertIn("| write, then fsync | ops/s | 5,000 | **1,250** | 500 | 250 | 2.50 |", page)
        self.assertIn("| `sed -i` | s | 1.00 | **4.00** | 10.0 | 20.0 | 2.50 |", page)
        self.assertIn("| `chmod -R` | s | 1.00 | 4.00 | 10.0 | **2.00** | 0.50 ▼ |", page)
        self.assertIn("faster than dfs in 1 of 54 rows", page)

    def test_a_failed_row_is_shown_and_counts_in_no_mean(self) -> None:
        del self.peers[0].figures["seqwrite"]
        self.peers[0].errors["seqwrite"] = "OSError:\nno space"
        self.dfs.figures["seqwrite"].value = 500_000
        page = self.page()
        self.assertIn("| **500,000** | failed | 250 |", page)
        self.assertIn("`seqwrite`, with `OSError: no space`", page)
        self.assertIn("of 53 rows** | % of ext4 | 100 | 25.0 | 10.0 | 5.00 | 2.50 |", page)
        self.assertIn("Large files (5 of 6 rows)", (self.project / CHART).read_text())

    def test_bars_are_proportional_to_speed(self) -> None:
        self.page()
        chart = ElementTree.parse(self.project / CHART)
        _, *bars = chart.findall(f"{SVG}rect")
        widths = [float(bar.attrib["width"]) for bar in bars]
        self.assertEqual([round(width / widths[0], 2) for width in widths], [1, 0.4, 0.2] * len(GROUPS))
        self.assertEqual([bar.get("class") for bar in bars[:3]], ["dfs", "peer", "peer"])
        labels = [text.text for text in chart.findall(f"{SVG}text")]
        self.assertEqual(labels[2:9], ["Large files", "dfs", "25 %", "A&B", "10 %", "C", "5.0 %"])

    def test_normal_figures_are_those_of_dfs_and_match_their_user(self) -> None:
        self.dfs.figures["seqwrite"].value = 12_345.6
        self.page()
        written = (self.project / NORMAL).read_text()
        self.assertIn("const SEQWRITE: u32 = 12_000;", written)
        used = (PROJECT / NORMAL).with_name("workloads.rs").read_text()
        self.assertEqual(re.findall(r"const (\w+):", written), re.findall(r"normal::(\w+)", used))

    def test_a_smoke_run_is_not_published(self) -> None:
        for one in self.base, self.dfs, *self.peers:
            one.setup["sizes"] = "smoke"
        self.assert_refused("full sizes")

    def test_results_of_two_machines_are_not_mixed(self) -> None:
        self.peers[1].setup["machine"] = "a rack"
        self.assert_refused("C and dfs differ in their machine")

    def test_a_failure_of_dfs_is_not_published(self) -> None:
        del self.dfs.figures["git_status"]
        self.assert_refused("dfs has no figure for git_status")

    def test_a_page_without_both_markers_is_left_alone(self) -> None:
        (self.project / PAGE).write_text(f"{BEGIN}\nprose\n")
        self.assert_refused("lacks the lines")

    def test_the_mean_is_geometric_over_the_shared_rows(self) -> None:
        first, second = self.project / "first.json", self.project / "second.json"
        Result("a", {"rate": Figure("IOPS", 10), "time": Figure("s", 1), "alone": Figure("s", 9)}).save(first)
        Result("b", {"rate": Figure("IOPS", 20), "time": Figure("s", 8)}).save(second)
        command: list[str | Path] = [sys.executable, BENCH / "fsbench.py", "mean", first, second]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        self.assertEqual(done.stdout, "0.500\n")
        self.assertIn("alone", done.stderr)

    def test_figures_have_three_digits(self) -> None:
        values = [0.003321, 9.996, 999.7, 527_081]
        self.assertEqual([rounded(value) for value in values], ["0.00332", "10.0", "1,000", "527,000"])


class Published(unittest.TestCase):
    def test_the_page_has_its_chart_and_the_normal_figures_of_dfs_bench(self) -> None:
        _, _, section = (PROJECT / PAGE).read_text(encoding="utf-8").partition(BEGIN)
        cells = re.findall(r"^\| [^*|]+ \| \S+ \| [\d,.]+ \| \**([\d,.]+)", section.partition(END)[0], re.MULTILINE)
        self.assertEqual(len(cells), len(ROWS), f"{PAGE} lacks its table: run scripts/bench --peers")
        self.assertTrue((PROJECT / CHART).exists())
        published = {name: float(cell.replace(",", "")) for name, cell in zip(ROWS, cells, strict=True)}
        normal = dict(re.findall(r"const (\w+): u32 = ([\d_]+);", (PROJECT / NORMAL).read_text()))
        for name in NORMAL_ROWS:
            # Rounding to two digits changes a figure by up to 5 %.
            self.assertAlmostEqual(int(normal[name.upper()]) / published[name], 1, delta=0.06, msg=name)


if __name__ == "__main__":
    unittest.main()
