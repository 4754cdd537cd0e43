"""Tests the table, the chart and the comparison of results, with invented figures, and the published page."""

import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

import headline
import networks
from compare_peers import Plan
from suite.report import BEGIN, CHART, END, NORMAL, PAGE, TABLE, Comparison, publish
from suite.results import Figure, Result, combined, rounded
from suite.rows import GROUPS, NORMAL_ROWS, ROWS, SUITES
from suite.shared_work import WORKLOADS
from suite.systems import BENCH, PROJECT

SVG = "{http://www.w3.org/2000/svg}"


def result(label: str, speed: float, sizes: str = "full") -> Result:
    """Returns a system that has `speed` times the speed of the baseline in every row."""
    figures = {name: Figure("s", 1 / speed) if "aged" in name else Figure("ops/s", 5000 * speed) for name in ROWS}
    setup = {"machine": "a laptop", "sizes": sizes, "workloads": "1", "version": "1.2 (abc)", "date": "2000-01-02"}
    return Result(label, figures, setup=setup | {"system": "1", "options": "no cache", "passes": "1"})


class Report(unittest.TestCase):
    def setUp(self) -> None:
        self.project = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.project)
        for path in PAGE, TABLE, NORMAL:
            (self.project / path).parent.mkdir(parents=True)
        (self.project / PAGE).write_text(f"before\n{BEGIN}\nstale\n{END}\nafter\n")
        self.base, self.dfs, self.one_master = result("ext4", 1), result("dfs", 0.25), result("lone", 0.5)
        self.peers = [result("A&B", 0.1), result("C", 0.05)]

    def page(self) -> str:
        """Returns the table of all rows, and then the page."""
        publish(Comparison(self.base, self.dfs, self.one_master, self.peers), self.project)
        return "".join((self.project / path).read_text(encoding="utf-8") for path in (TABLE, PAGE))

    def assert_refused(self, reason: str) -> None:
        before = (self.project / PAGE).read_bytes()
        self.assertRaisesRegex(ValueError, reason, self.page)
        self.assertEqual((self.project / PAGE).read_bytes(), before)
        self.assertFalse(any((self.project / path).exists() for path in (CHART, TABLE, NORMAL)))

    def test_only_the_text_between_the_markers_changes(self) -> None:
        page = self.page()
        self.assertTrue(f"\nbefore\n{BEGIN}\n" in page and page.endswith(f"\n{END}\nafter\n"))
        self.assertNotIn("stale", page)
        for fact in "a laptop", "dfs 1.2 (abc)", "2000-01-02":
            self.assertIn(fact, page)
        self.assertEqual(self.page(), page)

    def test_the_best_is_the_highest_rate_or_the_shortest_time(self) -> None:
        self.peers[1].figures["aged_chmod_r"].value = 2
        page = self.page()
        self.assertIn("| write, then fsync | ops/s | 5,000 | **1,250** | 2,500 | 500 | 250 | 2.50 |", page)
        self.assertIn("| `sed -i` | s | 1.00 | **4.00** | 2.00 | 10.0 | 20.0 | 2.50 |", page)
        self.assertIn("| `chmod -R` | s | 1.00 | 4.00 | 2.00 | 10.0 | **2.00** | 0.50 ▼ |", page)
        self.assertIn("faster than dfs in 1 of [69 rows]", page)
        self.assertIn("---:|\n| Programs in old trees, cold: `chmod -R` | C | 0.50 |\n\n", page)

    def test_a_failed_row_is_shown_and_counts_in_no_mean(self) -> None:
        del self.peers[0].figures["seqwrite"]
        self.peers[0].errors["seqwrite"] = "OSError:\nno space"
        self.dfs.figures["seqwrite"].value = 500_000
        page = self.page()
        self.assertIn("| **500,000** | 2,500 | failed | 250 |", page)
        self.assertIn("`seqwrite`, with `OSError: no space`", page)
        self.assertIn("of 68 rows** | % of ext4 | 100 | 25.0 | 50.0 | 10.0 | 5.00 | 2.50 |", page)
        self.assertIn("Large files (5 of 6 rows)", (self.project / CHART).read_text())

    def test_a_wrong_result_and_a_hang_are_shown_with_the_version_and_options(self) -> None:
        errors = {"together_one_log": "WrongResult: lines are lost", "together_maildir": "TimeoutError: no answer"}
        for name in errors:
            del self.peers[0].figures[name]
        self.peers[0].errors = errors
        page = self.page()
        self.assertIn("one log | ops/s | 5,000 | **1,250** | 2,500 | wrong | 250 | 5.00 |", page)
        self.assertIn("with fsync | ops/s | 5,000 | **1,250** | 2,500 | hung | 250 | 5.00 |", page)
        self.assertIn("A&B 1.2 (abc)** (no cache): `together_one_log`, with `WrongResult: lines are lost`", page)
        self.assertIn("mean of 67 rows", page)

    def test_a_failure_of_one_peer_leaves_the_suite_means_of_the_others_alone(self) -> None:
        del self.peers[0].figures["together_one_log"]
        self.peers[1].figures["together_one_log"].value *= 2**15
        for name in SUITES["aged"]:
            del self.peers[0].figures[name]
        page = self.page()
        self.assertIn("| 0.500 / 0.500 (0 of 15) | 2.50 / 2.50 (14 of 14) | 2.50 / 5.00 (14 of 15) |", page)
        self.assertIn("| old trees | 0.250 / 0.250 (0 of 10) | 0.500 / 0.500 (0 of 10) | no rows | 5.00 / 5.00 (10", page)

    def test_an_extreme_row_lifts_the_mean_but_not_the_median(self) -> None:
        self.dfs.figures["seqwrite"].value *= 2 ** len(ROWS)
        page = self.page()
        self.assertIn("rows** | % of ext4 | 100 | 50.0 | 50.0 | 10.0 | 5.00 | 5.00 |", page)
        self.assertIn("| **Median row** | % of ext4 | 100 | 25.0 | 50.0 | 10.0 | 5.00 | 2.50 |", page)
        table = networks.table("seconds", [networks.columns(part, self.dfs, self.peers) for part in ("lan", "vpn")])
        self.assertIn("geometric mean** |  | 5.00 | 10.0 |  | 5.00 | 10.0 |", table)
        self.assertIn("median row** |  | 2.50 | 5.00 |", table)

    def test_bars_are_proportional_to_speed(self) -> None:
        self.page()
        chart = ElementTree.parse(self.project / CHART)
        _, *bars = chart.findall(f"{SVG}rect")
        widths = [float(bar.attrib["width"]) for bar in bars]
        self.assertEqual([round(width / widths[0], 2) for width in widths], [1, 2, 0.4, 0.2] * len(GROUPS))
        self.assertEqual([bar.get("class") for bar in bars[:4]], ["dfs", "dfs", "peer", "peer"])
        labels = [text.text for text in chart.findall(f"{SVG}text")]
        self.assertEqual(labels[2:11], ["Large files", "dfs", "25 %", "lone", "50 %", "A&B", "10 %", "C", "5.0 %"])

    def test_normal_figures_are_those_of_dfs_and_match_their_user(self) -> None:
        self.dfs.figures["seqwrite"].value = 12_345.6
        self.page()
        written = (self.project / NORMAL).read_text()
        self.assertIn("const SEQWRITE: u32 = 12_000;", written)
        used = (PROJECT / NORMAL).with_name("workloads.rs").read_text()
        self.assertEqual(re.findall(r"const (\w+):", written), re.findall(r"normal::(\w+)", used))

    def test_a_smoke_run_is_not_published(self) -> None:
        for one in self.base, self.dfs, self.one_master, *self.peers:
            one.setup["sizes"] = "smoke"
        self.assert_refused("full sizes")

    def test_results_of_two_machines_are_not_mixed(self) -> None:
        self.peers[1].setup["machine"] = "a rack"
        self.assert_refused("C and dfs differ in their machine")

    def test_a_failure_of_dfs_is_not_published(self) -> None:
        del self.dfs.figures["git_status"]
        self.assert_refused("dfs has no figure for git_status")

    def test_a_failure_with_one_master_is_not_published(self) -> None:
        del self.one_master.figures["together_maildir"]
        self.assert_refused("lone has no figure for together_maildir")

    def test_two_builds_of_dfs_are_not_mixed(self) -> None:
        self.one_master.setup["system"] = "2"
        self.assert_refused("different builds")

    def test_every_shared_workload_has_a_row(self) -> None:
        self.assertEqual(SUITES["together"], [f"together_{name}" for name in WORKLOADS])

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


class Passes(unittest.TestCase):
    def test_the_systems_take_turns(self) -> None:
        runs = Plan(["a", "b"], ["aged"], 2).runs()
        self.assertEqual(runs, [(1, "aged", "a"), (1, "aged", "b"), (2, "aged", "a"), (2, "aged", "b")])

    def test_a_figure_is_the_median_of_the_passes_of_its_suite(self) -> None:
        first, second = ([result("a", speed) for speed in (9, 1, 2)] for _ in range(2))
        for one, other in zip(first, second, strict=True):
            one.figures, other.figures = {"x": one.figures["seqwrite"]}, {"y": other.figures["aged_rm_rf"]}
        second[2].setup["date"] = "2000-01-03"
        whole = combined([first, second])
        self.assertEqual({name: figure.value for name, figure in whole.figures.items()}, {"x": 10_000, "y": 0.5})
        self.assertEqual((whole.setup["passes"], whole.setup["date"]), ("3", "2000-01-02 2000-01-03"))

    def test_one_wrong_pass_removes_the_figure(self) -> None:
        passes = [result("a", 1) for _ in range(3)]
        del passes[1].figures["together_one_log"]
        passes[1].errors["together_one_log"] = "WrongResult: lines are lost"
        whole = combined([passes])
        self.assertNotIn("together_one_log", whole.figures)
        self.assertEqual(whole.errors, {"together_one_log": "WrongResult: lines are lost (in 1 of 3 passes)"})

    def test_suites_of_two_builds_are_not_mixed(self) -> None:
        old, new = result("a", 1), result("a", 1)
        new.setup["system"] = "2"
        self.assertRaisesRegex(ValueError, "differ in their system", combined, [[old], [new]])


class Published(unittest.TestCase):
    def test_the_page_has_its_chart_and_the_normal_figures_of_dfs_bench(self) -> None:
        table = (PROJECT / TABLE).read_text(encoding="utf-8")
        cells = re.findall(r"^\| [^*|]+ \| \S+ \| [\d,.]+ \| \**([\d,.]+)", table, re.MULTILINE)
        self.assertEqual(len(cells), len(ROWS), f"{TABLE} lacks rows: run scripts/bench --peers")
        self.assertTrue((PROJECT / CHART).exists())
        published = {name: float(cell.replace(",", "")) for name, cell in zip(ROWS, cells, strict=True)}
        normal = dict(re.findall(r"const (\w+): u32 = ([\d_]+);", (PROJECT / NORMAL).read_text()))
        for name in NORMAL_ROWS:
            # Rounding to two digits changes a figure by up to 5 %.
            self.assertAlmostEqual(int(normal[name.upper()]) / published[name], 1, delta=0.06, msg=name)

    def test_the_chart_of_the_readme_has_the_figures_of_the_page(self) -> None:
        self.assertEqual(headline.CHART.read_text(), headline.chart(), "run bench/headline.py")


if __name__ == "__main__":
    unittest.main()
