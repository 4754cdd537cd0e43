"""The jobs of lab.py, and the writers of their data. Each job measures once, and checks the result."""

import contextlib
import io
import os
import random
import re
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from .cost_cluster import MOUNTS
from .distant_meter import shell
from .harness import MIB, in_parallel
from .shared_work import FORK, START_SECONDS, check, put, settle

os.environ.update(OPENBLAS_NUM_THREADS="1", AWS_EC2_METADATA_DISABLED="true")
# The imports are dynamic, so that mypy and --help need no package. They all run here, so that no job times one.
IMPORT_PROBLEM = ""
try:
    np, pa, pq, duckdb, h5py, zarr, safetensors, *_ = map(import_module, [
        "numpy", "pyarrow", "pyarrow.parquet", "duckdb", "h5py", "zarr", "safetensors",
        "safetensors.numpy", "pyarrow.dataset", "pandas"])
except ImportError as error:
    IMPORT_PROBLEM = f"{error}; run: {sys.executable} -m pip install numpy pandas pyarrow duckdb h5py zarr safetensors"

NEAR, FAR = str(MOUNTS["near"]), str(MOUNTS["far"])
FOUR = [NEAR, FAR, NEAR, FAR]
NOISE = random.Random(1).randbytes(MIB)
GROUP = 122_880  # DuckDB writes row groups of this many rows.
TENSORS = 48  # Each tensor has 4 MiB.
# The work of one process takes its number. If it reads, it returns the bytes that it needs.
Work = Callable[[int], int | None]


@dataclass(frozen=True)
class Lab:
    times: float
    measure: Callable[[int, Work, list[str]], None]
    """Takes the number of operations, the work, and a directory for each process."""


def at_once(work: Work, dirs: list[str]) -> tuple[float, int]:
    """Runs a process in each of `dirs`. Returns the seconds without forks and exits, and the needed bytes."""
    def enter(number: int) -> None:
        os.chdir(dirs[number])
        ready.wait(START_SECONDS)
        start, needed = time.monotonic(), work(number)
        outcomes.put((start, time.monotonic(), needed or 0))
    ready, outcomes = FORK.Barrier(len(dirs)), FORK.SimpleQueue()
    in_parallel(len(dirs), enter, contextlib.nullcontext())
    starts, ends, needs = zip(*(outcomes.get() for _ in dirs), strict=True)
    return max(ends) - min(starts), sum(needs)


def get(path: str) -> bytes:
    """Reads through a buffer, as data loaders do. Opening a buffered file makes further system calls."""
    with open(path, "rb") as file:
        return file.read()


def scaled(count: int, times: float) -> int:
    return max(1, int(count * times))


def sample(index: int) -> bytes:
    """Returns the content of a file of 20 to 200 kB."""
    return b"%08d" % index + NOISE[index % 99991:][: int(20_000 * 10 ** random.Random(index).random())]


def words(start: int, count: int) -> Any:
    return np.arange(start, start + count, dtype=np.uint32) * np.uint32(2654435761)


def shuffled(indexes: range, seed: int) -> list[int]:
    random.Random(seed).shuffle(order := list(indexes))
    return order


def read_samples(path: Callable[[int], str], order: Sequence[int]) -> int:
    for index in order:
        check(get(path(index)) == sample(index), f"{path(index)} is wrong")
    return sum(len(sample(index)) for index in order)


@dataclass(frozen=True)
class Tree:
    """A data set of small files. One file in `stride` has a sample, and the others are empty to save space."""

    top: str
    files: int
    folders: int
    stride: int

    def paths(self, times: float) -> tuple[int, Callable[[int], str]]:
        count = scaled(self.files, times)
        return count, lambda index: f"{self.top}/{index * self.folders // count}/{index}.jpg"

    def write(self, times: float) -> None:
        def work(number: int) -> None:
            for index in range(count):
                if (folder := index * self.folders // count) % 6 == number:
                    if folder != (index - 1) * self.folders // count:
                        os.mkdir(f"{self.top}/{folder}")
                    put(path(index), b"" if index % self.stride else sample(index))
        count, path = self.paths(times)
        os.mkdir(self.top)
        at_once(work, [NEAR] * 6)


IMAGES, LARGE = Tree("images", 3000, 30, 1), Tree("large", 24_000, 24, 24)


def in_order(at: Lab) -> None:
    """Each process reads a quarter of the files, in the order of writing. This job is the control of `epoch`."""
    count, path = IMAGES.paths(at.times)
    at.measure(count, lambda rank: read_samples(path, range(rank * count // 4, (rank + 1) * count // 4)), FOUR)


def epoch(at: Lab, seed: int = 1) -> None:
    """Two machines with two loaders each share a shuffled epoch. A machine reads the same files for every seed."""
    count, path = IMAGES.paths(at.times)
    at.measure(count, lambda rank: read_samples(path, shuffled(range(rank % 2, count, 2), seed)[rank // 2::2]), FOUR)


def large_epoch(at: Lab) -> None:
    """The loaders start an epoch over many files, whose names come from an index."""
    count, path = LARGE.paths(at.times)
    filled = range(0, count, LARGE.stride)
    at.measure(len(filled), lambda rank: read_samples(path, shuffled(filled, 1)[rank::4]), FOUR)


def scan(at: Lab) -> None:
    count, _ = LARGE.paths(at.times)
    at.measure(count, lambda _: check(sum(len(row[2]) for row in os.walk("large")) == count, "wrong count"), [NEAR])


def write_tars(_: float) -> None:
    for rank in range(4):
        with tarfile.open(f"{rank}.tar", "w") as tar:
            for index in range(rank, 1200, 4):
                entry = tarfile.TarInfo(str(index))
                entry.size = len(sample(index))
                tar.addfile(entry, io.BytesIO(sample(index)))


def shards(at: Lab) -> None:
    def work(rank: int) -> int:
        with tarfile.open(f"{rank}.tar", "r|") as tar:
            same = [(file := tar.extractfile(entry)) and file.read() == sample(int(entry.name)) for entry in tar]
        check(same == [True] * 300, "wrong samples")
        return os.path.getsize(f"{rank}.tar")
    at.measure(1200, work, FOUR)


def column(number: int, groups: Sequence[int] = range(16)) -> Any:
    return np.concatenate([words((group * 16 + number) * GROUP, GROUP) for group in groups])


def write_table(_: float) -> None:
    columns = {f"c{n}": column(n) for n in range(15)} | {"day": np.repeat(np.arange(16, dtype=np.uint32), GROUP)}
    pq.write_table(pa.table(columns), "table.parquet", row_group_size=GROUP, use_dictionary=["day"])


def parquet_columns(_: int) -> int:
    """pyarrow reads 3 of 15 columns."""
    table = pq.read_table("table.parquet", columns=["c1", "c5", "c9"])
    check(all((table[f"c{n}"].to_numpy() == column(n)).all() for n in (1, 5, 9)), "wrong columns")
    return 3 * 16 * GROUP * 4


def parquet_groups(_: int) -> int:
    """pyarrow reads 2 of 16 row groups."""
    table = pq.read_table("table.parquet", filters=[("day", "in", [3, 11])])
    check((table["c7"].to_numpy() == column(7, [3, 11])).all(), "wrong rows")
    return 2 * 15 * GROUP * 4


def duckdb_columns(_: int) -> int:
    config = {"autoinstall_known_extensions": False, "autoload_known_extensions": False, "threads": 4}
    db = duckdb.connect(config=config)
    sums = db.sql("select sum(c1), sum(c5), sum(c9) from 'table.parquet'").fetchall()[0]
    check(sums == tuple(int(column(n).sum(dtype=np.uint64)) for n in (1, 5, 9)), "wrong sums")
    return 3 * 16 * GROUP * 4


def write_model(_: float) -> None:
    put("model", safetensors.numpy.save({f"t{n:02}": words(n * MIB, MIB).reshape(1024, 1024) for n in range(TENSORS)}))


def mapped_model() -> Any:
    return np.memmap("model", np.uint32, "r", offset=os.path.getsize("model") - TENSORS * 4 * MIB)


def check_tensors(last_words: list[int]) -> int:
    check(last_words == [words((n + 1) * MIB - 1, 1)[0] for n in range(TENSORS)], "wrong tensors")
    return TENSORS * 4 * MIB


def weights_load(_: int) -> int:
    """safetensors maps a model, and copies all tensors."""
    with safetensors.safe_open("model", "np") as model:
        return check_tensors([model.get_tensor(f"t{n:02}")[-1, -1] for n in range(TENSORS)])


def weights_threads(_: int) -> int:
    """Four threads copy the tensors from one mapping, as inference programs do."""
    data = mapped_model()
    return check_tensors(list(ThreadPoolExecutor(4).map(lambda n: np.array(data[n * MIB:][:MIB])[-1], range(TENSORS))))


def memmap_rows(rank: int) -> int:
    """Each process reads random rows of 4 KiB from a mapped array, as from a file of tokens."""
    data = mapped_model()
    for row in random.Random(rank).sample(range(TENSORS * 1024), 25):
        check((data[row * 1024:][:1024] == words(row * 1024, 1024)).all(), "wrong row")
    return 25 * 4096


def write_cube(_: float) -> None:
    with h5py.File("cube.h5", "w") as file:
        file.create_dataset("x", data=words(0, 24 * MIB).reshape(96, 512, 512), chunks=(1, 128, 128))


def hdf5_series(_: int) -> int:
    """h5py reads one place in each of 96 time steps, which is 64 KiB of every MiB."""
    with h5py.File("cube.h5") as file:
        series = file["x"][:, 256:384, 256:384][:, 0, 0]
    check((series == words(0, 96) * np.uint32(512 * 512) + words(256 * 513, 1)).all(), "wrong series")
    return 96 << 16


def zarr_write(at: Lab) -> None:
    """Four processes fill their own rows of one array, in files of 64 KiB."""
    def create(_: int) -> None:
        zarr.create_array("array.zarr", shape=(16, 16 << 14), chunks=(1, 1 << 14), dtype="u4", compressors=None)
    def work(rank: int) -> None:
        array = zarr.open_array("array.zarr", mode="r+")
        for row in range(rank, 16, 4):
            array[row] = words(row << 18, 1 << 18)
    def verify(_: int) -> None:
        check((zarr.open_array("array.zarr", mode="r")[:].ravel() == words(0, 16 << 18)).all(), "wrong array")
    at_once(create, [NEAR])
    at.measure(256, work, FOUR)
    settle()
    at_once(verify, [FAR])


def checkpoint(at: Lab) -> None:
    """Four ranks each write and sync 32 MiB in a new directory, and rename the file."""
    def work(rank: int) -> None:
        os.makedirs("step", exist_ok=True)
        with open(f"step/{rank}.tmp", "wb") as file:
            for n in range(16):
                file.write(b"%064d" % n)
                file.write(words((rank * 16 + n) << 19, 1 << 19))
            file.flush()
            os.fsync(file.fileno())
        os.rename(f"step/{rank}.tmp", f"step/{rank}")
    def verify(rank: int) -> None:
        expected = b"".join(b"%064d" % n + words((rank * 16 + n) << 19, 1 << 19).tobytes() for n in range(16))
        check(get(f"step/{rank}") == expected, "wrong checkpoint")
    at.measure(4, work, FOUR)
    settle()
    at_once(verify, FOUR[::-1])


def write_site(_: float) -> None:
    site = Path(np.__path__[0]).parent
    names = [name for name in os.listdir(site) if re.match(r"(numpy|pandas|dateutil|pytz|six)(\.|$)", name)]
    os.mkdir("site")
    shell(f"tar c --exclude tests {' '.join(names)} | tar x -C {NEAR}/site", site)


def imports(_: int) -> None:
    """Each machine starts a program that imports pandas from the mount."""
    code = 'import sys; sys.path.insert(0, "site"); import pandas; print(pandas.Series([1, 2]).sum(), pandas.__file__)'
    output = subprocess.check_output([sys.executable, "-BISc", code], text=True)
    check(output.startswith(f"3 {os.getcwd()}/site"), f"wrong output: {output}")


def job_array(at: Lab) -> None:
    """Each task logs ten lines to its own file, and renames its result into place. All share two directories."""
    def work(rank: int) -> None:
        for task in tasks[rank::4]:
            with open(f"logs/{task}.out", "a", 1) as log:
                for step in range(10):
                    print("step", step, file=log)
                put(f"results/{task}.tmp", sample(task))
            os.rename(f"results/{task}.tmp", f"results/{task}")
    tasks = range(scaled(200, at.times))
    for folder in f"{NEAR}/logs", f"{NEAR}/results":
        shutil.rmtree(folder, ignore_errors=True)
        os.mkdir(folder)
    at.measure(len(tasks), work, FOUR)
    settle()
    read_samples(lambda task: f"{FAR}/results/{task}", tasks)
    check(all(get(f"{NEAR}/logs/{task}.out").count(b"\n") == 10 for task in tasks), "lines are lost")


def mdtest_hard(at: Lab) -> None:
    """As in IO500, files of 3,901 bytes share one directory. The other machine checks, reads and removes each."""
    def work(rank: int) -> None:
        for index in files[rank::4]:
            put(f"hard/{index}", sample(index)[:3901])
        theirs = files[rank ^ 1::4]
        phase.wait()
        check(all(os.stat(f"hard/{index}").st_size == 3901 for index in theirs), "wrong size")
        phase.wait()
        check(all(get(f"hard/{index}") == sample(index)[:3901] for index in theirs), "wrong content")
        phase.wait()
        for index in theirs:
            os.unlink(f"hard/{index}")
    files, phase = range(scaled(400, at.times)), FORK.Barrier(4)
    os.mkdir(f"{NEAR}/hard")
    at.measure(len(files), work, FOUR)
    os.rmdir(f"{NEAR}/hard")


# Each job has its function, the name of one operation, and the writer of its data. A writer takes `--times`.
JOBS: dict[str, tuple[Callable[[Lab], None], str, Callable[[float], None] | None]] = {
    "in_order": (in_order, "file", IMAGES.write),
    "epoch": (epoch, "file", IMAGES.write),
    "epoch_again": (partial(epoch, seed=2), "file", IMAGES.write),
    "large_epoch": (large_epoch, "file", LARGE.write),
    "scan": (scan, "name", LARGE.write),
    "shards": (shards, "sample", write_tars),
    "parquet_columns": (lambda at: at.measure(1, parquet_columns, [NEAR]), "query", write_table),
    "parquet_groups": (lambda at: at.measure(1, parquet_groups, [NEAR]), "query", write_table),
    "duckdb_columns": (lambda at: at.measure(1, duckdb_columns, [NEAR]), "query", write_table),
    "weights_load": (lambda at: at.measure(TENSORS, weights_load, [NEAR]), "tensor", write_model),
    "weights_threads": (lambda at: at.measure(TENSORS, weights_threads, [NEAR]), "tensor", write_model),
    "memmap_rows": (lambda at: at.measure(100, memmap_rows, FOUR), "row", write_model),
    "hdf5_series": (lambda at: at.measure(96, hdf5_series, [NEAR]), "chunk", write_cube),
    "zarr_write": (zarr_write, "chunk", None),
    "checkpoint": (checkpoint, "rank", None),
    "imports": (lambda at: at.measure(2, imports, [NEAR, FAR]), "start", write_site),
    "imports_again": (lambda at: at.measure(2, imports, [NEAR, FAR]), "start", write_site),
    "job_array": (job_array, "task", None),
    "mdtest_hard": (mdtest_hard, "file", None),
}
