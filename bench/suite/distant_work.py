"""The jobs of `distant_jobs`. A job that changes files ends with an fsync, and the near mount checks its result."""

import contextlib
import os
import random
import sqlite3
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from .distant_meter import MB, Folders, distant, shell
from .shared_work import check

FILES = 120
DIRECTORIES = ["."]
for _number in range(1, FILES // 6):
    DIRECTORIES.append(f"{DIRECTORIES[(_number - 1) // 4]}/d{_number}")
HEADERS = [f"{DIRECTORIES[number % len(DIRECTORIES)]}/f{number}.h" for number in range(FILES)]
# The compiler finds these headers in the first ten directories.
INCLUDED = [number for number in range(FILES) if number % len(DIRECTORIES) < 10][:40]


def large_size(mbit: float) -> int:
    """The bytes that fill the link for 5 s, up to 128 MB."""
    return int(min(5 * mbit / 8, 128) * MB)


def write_tree(top: Path) -> None:
    dice = random.Random(1)
    for number, name in enumerate(HEADERS):
        size = min(int(dice.lognormvariate(8.3, 1.1)), 100_000)
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(f"int v{number} = {number}; /* {dice.randbytes(size // 2).hex()} */\n")
    includes = "".join(f"#include <{name}.h>\n" for name in ["stdio", "stdlib", *(f"f{n}" for n in INCLUDED)])
    total = "+".join(f"v{number}" for number in INCLUDED)
    (top / "main.c").write_text(f'{includes}int main(void) {{ printf("%d", {total}); }}\n')


def prepare(at: Folders, inputs: set[str]) -> None:
    """Creates the inputs locally, and copies them through the near mount."""
    recipes = {
        "tree": "",
        "old": "cp -a tree old",
        "doomed": "cp -a tree doomed",
        "repo": "cp -a tree repo; cd repo; git init -q --template=; git add .; git commit -qm one; git gc -q",
        "venv": """/usr/bin/python3 -m venv --without-pip venv; cd venv/lib/*/site-packages
            /usr/bin/python3 -m zipfile -e /usr/share/python-wheels/pip-*.whl .
            rm -rf pip/_internal pip/_vendor/rich pip/_vendor/py*
            env -u PYTHONDONTWRITEBYTECODE ../../../bin/python -c 'import pip._vendor.requests'""",
        "large": f"head -c {large_size(at.down_mbit)} /dev/urandom > large",
        "video": "head -c 100M /dev/urandom > video",
        "photos": "mkdir photos; head -c 6000000 /dev/urandom | split -d -b 100000 - photos/",
    }
    write_tree(at.local / "tree")
    (at.local / "upload").write_bytes(os.urandom(large_size(at.up_mbit)))
    for name in sorted(inputs & set(recipes)):
        shell(recipes[name], at.local)
        shell(f"cp -a {name} {at.near}/", at.local)
    if "repo" in inputs:
        # git reads every file that is not older than its index.
        shell("sleep 2; touch repo/new; git -C repo status", at.near)
    distant("fresh", "near")


def same_lines(at: Folders, row: str, command: str) -> None:
    check(sorted(at.run(row, command).splitlines()) == sorted(shell(command, at.local).splitlines()), "wrong output")


def listing(at: Folders) -> None:
    check(at.run("ls_lR", "ls -lR tree").count(".h\n") == FILES, "files are missing")


def git_status(at: Folders) -> None:
    for row in "git_status", "git_status_again":
        check(at.run(row, "git --no-optional-locks -C repo status -s") == "?? new\n", "wrong status")
        time.sleep(1.5)


def python_import(at: Folders) -> None:
    path = at.run("python_import", "venv/bin/python -Bc 'import pip._vendor.requests as r; print(r.__file__)'")
    check(path.startswith(str(at.far)), "the module is from another place")


def compile_tree(at: Folders) -> None:
    at.run("compile", f"cd tree; cc {' '.join(f'-I{name}' for name in DIRECTORIES[:10])} main.c -o {at.local}/main")
    check(shell("./main", at.local) == str(sum(INCLUDED)), "wrong sum")


def tar_x(at: Folders) -> None:
    shell("tar cf tar -C tree .", at.local)
    at.run("tar_x", f"mkdir new; tar xf {at.local}/tar -C new; sync new")
    shell(f"diff -r new {at.local}/tree", at.near)


def rsync_tenth(at: Folders) -> None:
    shell(f"echo '/* new */' | tee -a {' '.join(HEADERS[3::10])}", at.local / "old")
    at.run("rsync_tenth", f"rsync -a {at.local}/old/ old/; sync old")
    shell(f"diff -r old {at.local}/old", at.near)


def rm_rf(at: Folders) -> None:
    at.run("rm_rf", "rm -r doomed; sync .")
    check("doomed" not in os.listdir(at.near), "the tree is left")


def save_10_times(at: Folders) -> None:
    at.run("save_10_times", "for n in $(seq 10); do seq $n 4000 | dd of=draft conv=fsync; mv draft text; done; sync .")
    shell("seq 10 4000 | cmp - text", at.near)


def sqlite_10_commits(at: Folders) -> None:
    with contextlib.closing(sqlite3.connect(at.far / "db", isolation_level=None)) as database:
        database.execute("create table t(n)")
        with at.timed("sqlite_10_commits"):
            for number in range(10):
                database.execute("insert into t values(?)", (number,))
    with contextlib.closing(sqlite3.connect(at.near / "db")) as database:
        check(database.execute("select sum(n) from t").fetchone() == (45,), "rows are lost")


def large_write(at: Folders) -> None:
    at.run("large_write", f"dd if={at.local}/upload of=upload bs=1M conv=fsync")
    shell(f"cmp upload {at.local}/upload", at.near)


def video_8_seeks(at: Folders) -> None:
    def play(folder: Path) -> list[bytes]:
        offsets = [scene * MB + piece * 32768 for scene in (0, 95, 30, 60, 15, 80, 45, 70) for piece in range(16)]
        with open(folder / "video", "rb", 0) as video:
            return [os.pread(video.fileno(), 32768, offset) for offset in offsets]

    with at.timed("video_8_seeks"):
        played = play(at.far)
    check(played == play(at.local), "wrong content")


def epochs(at: Folders) -> None:
    def read_and_evict(path: Path) -> bytes:
        with open(path, "rb", 0) as photo:
            data = photo.read()
            os.posix_fadvise(photo.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            return data

    names, dice = sorted(os.listdir(at.local / "photos")), random.Random(1)
    for row in "first_epoch", "second_epoch", "epoch_after_mount":
        if row == "epoch_after_mount":
            at.remount()
        dice.shuffle(names)
        with at.timed(row):
            photos = [read_and_evict(at.far / "photos" / name) for name in names]
        check(photos == [(at.local / "photos" / name).read_bytes() for name in names], "wrong content")


def ls_beside_upload(at: Folders) -> None:
    times = []
    command = ["dd", f"if={at.local}/upload", f"of={at.far}/beside", "bs=1M", "conv=fsync", "status=none"]
    with subprocess.Popen(command) as upload:
        time.sleep(0.5)
        for name in DIRECTORIES:
            start = time.monotonic()
            check(".h\n" in shell(f"ls -l {at.far}/tree/{name}", at.local), "files are missing")
            times.append(time.monotonic() - start)
            time.sleep(0.1)
            if upload.poll() is not None:
                break
    check(upload.returncode == 0, "the upload failed")
    shell(f"cmp beside {at.local}/upload", at.near)
    at.record("ls_beside_upload", statistics.median(times), f" at the median, {max(times):.2f} s at most")


# Each name has its job, and the input that `prepare` must create.
JOBS: dict[str, tuple[Callable[[Folders], object], str]] = {
    "ls_lR": (listing, "tree"),
    "find": (lambda at: same_lines(at, "find", "find tree -name '*.h'"), "tree"),
    "grep_r": (lambda at: same_lines(at, "grep_r", "grep -rc abc tree"), "tree"),
    "git_status": (git_status, "repo"),
    "python_import": (python_import, "venv"),
    "compile": (compile_tree, "tree"),
    "tar_x": (tar_x, ""),
    "rsync_tenth": (rsync_tenth, "old"),
    "rm_rf": (rm_rf, "doomed"),
    "save_10_times": (save_10_times, ""),
    "sqlite_10_commits": (sqlite_10_commits, ""),
    "large_read": (lambda at: at.run("large_read", f"cmp large {at.local}/large"), "large"),
    "large_write": (large_write, ""),
    "video_8_seeks": (video_8_seeks, "video"),
    "epochs": (epochs, "photos"),
    "ls_beside_upload": (ls_beside_upload, "tree"),
}
