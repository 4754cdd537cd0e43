"""The suite of fsspec, and the libraries that use it."""

import importlib.metadata
import pathlib
import re

import dask.dataframe
import duckdb
import h5py
import numpy
import pandas
import polars
import pyarrow
import pyarrow.dataset
import pyarrow.parquet
import pytest
import xarray
import zarr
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


def test_each_library_of_the_manual_reads_what_it_has_written(fs):
    page = (pathlib.Path(__file__).parents[2] / "docs/guides/library.md").read_text()
    calls = dict(re.findall(r"^\| (\w+) \| `(.*/shop/.*)` \|$", page, re.MULTILINE))
    frame, values = pandas.DataFrame({"n": [3, 4]}), numpy.array([3, 4])
    duckdb.register_filesystem(fs)

    def with_h5py():
        with fs.open("/shop/a.h5", "w+b") as file, h5py.File(file, "w") as store:
            store["n"] = values

    def with_polars():
        with fs.open("/shop/a.parquet", "wb") as file:
            polars.from_pandas(frame).write_parquet(file)

    writers = {
        "pandas": lambda: frame.to_parquet("dfs:///shop/a.parquet"),
        "DuckDB": lambda: duckdb.sql("copy (select unnest([3, 4]) as n) to 'dfs:///shop/a.parquet'"),
        "pyarrow": lambda: pyarrow.parquet.write_table(pyarrow.table(frame), "fsspec+dfs:///shop/a.parquet"),
        "polars": with_polars,
        "Dask": lambda: dask.dataframe.from_pandas(frame, npartitions=2).to_parquet("dfs:///shop"),
        "Zarr": lambda: zarr.create_group("dfs:///shop/a.zarr").create_array("n", data=values),
        "xarray": lambda: xarray.Dataset({"n": ("x", values)}).to_zarr("dfs:///shop/a.zarr"),
        "h5py": with_h5py,
    }
    assert list(calls) == list(writers)
    for library, call in calls.items():
        fs.mkdir("/shop")
        writers[library]()
        assert numpy.array(eval(call, globals(), {"fs": fs})["n"]).tolist() == [3, 4], library
        fs.rm("/shop", recursive=True)
    duckdb.unregister_filesystem("dfs")


def test_the_wheel_has_its_licence_and_description():
    wheel = importlib.metadata.distribution("dfs-client")
    assert "Permission is hereby granted" in wheel.read_text("licenses/LICENSE")
    assert "needs no mount" in wheel.metadata["Description"]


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
