"""Forks 1,000 times while threads read, and has each child check an inherited file and a small one.

The file `forks` has one byte for each child that has ended. At 300 and at 600, the loader waits for `go-300` or `go-600`.
"""

import itertools
import os
import pathlib
import random
import sys
import threading
import time
import traceback

import dfs

CONTENT = random.Random(1).randbytes(96 << 20)
fs = dfs.FileSystem()
fs.pipe({f"/loader/{n}": CONTENT[n : n + 50_000] for n in range(40)} | {"/loader/large": CONTENT})


def check(file, seed):
    rng = random.Random(seed)
    offset, n = rng.randrange(len(CONTENT)), rng.randrange(40)
    file.seek(offset)
    assert file.read(300_000) == CONTENT[offset : offset + 300_000]
    assert fs.cat_file(f"/loader/{n}") == CONTENT[n : n + 50_000]


def read_until(done, file, results):
    for seed in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
        check(file, seed)
    results.append(seed)


def fork(files, seed):
    if os.fork() == 0:
        try:
            check(files[seed % len(files)], seed)
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(1)


def reap(progress):
    assert os.wait()[1] == 0
    progress.write(b".")


def main():
    files, done, results = [fs.open("/loader/large") for _ in range(3)], threading.Event(), []
    threads = [threading.Thread(target=read_until, args=(done, file, results), daemon=True) for file in files[:2]]
    for thread in threads:
        thread.start()
    with open("forks", "wb", 0) as progress:
        for seed in range(1004):
            while seed in (310, 610) and not pathlib.Path(f"go-{seed - 10}").exists():
                time.sleep(0.01)
            if seed >= 4:
                reap(progress)
            if seed < 1000:
                fork(files, seed)
    done.set()
    for thread in threads:
        thread.join()
    sys.exit(len(results) != len(threads))


main()
