"""The suite of fsspec, and the libraries that use it."""

import pathlib
import re

import duckdb
import pyarrow
import pyarrow.dataset
import pytest
from fsspec.tests import abstract


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, fs):
        return fs

    @pytest.fixture
    def fs_path(self, fs, tmp_path):
        fs.mkdir(path := f"/abstract/{tmp_path.name}")
        return path


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


def test_the_examples_of_the_manual_run_without_fuse(python):
    assert not pathlib.Path("/dev/fuse").is_char_device()
    page = pathlib.Path(__file__).parents[2] / "docs/guides/library.md"
    first, second = re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)
    for example in (first, second):
        # The first example finds the package only through its entry point.
        process = python(f"os.execv(sys.executable, [sys.executable, '-c', {example!r}])")
        assert process.communicate() == ("", "")
        assert process.returncode == 0


def test_pyarrow_and_duckdb_read_the_partitions_of_each_other(fs, top):
    table = pyarrow.table({"part": [n % 7 for n in range(300_000)], "value": range(300_000)})
    options = {"format": "parquet", "filesystem": fs}
    pyarrow.dataset.write_dataset(table, f"{top}/arrow", partitioning=["part"], partitioning_flavor="hive", **options)
    with duckdb.connect() as database:
        database.register_filesystem(fs)
        for _ in range(2):
            database.sql(f"copy (from 'dfs://{top}/arrow/*/*.parquet') to 'dfs://{top}/all.parquet'")
        database.sql(f"copy (from 'dfs://{top}/all.parquet') to 'dfs://{top}/duck' (format parquet, partition_by part)")
    found = pyarrow.dataset.dataset(f"{top}/duck", partitioning="hive", **options).to_table().sort_by("value")
    assert found.to_pydict() == table.to_pydict()
