"""The rule that decides about a draft, at each end of a file or a program, and the buffer of appends."""

import gzip
import os
import signal
import zipfile
from typing import Any

import fsspec
import pytest

import dfs

HEAD = "import asyncio, fsspec, gzip, json, logging, multiprocessing, threading, zipfile\n"
DAEMON = "threading.Thread(target=lambda: threading.Event().wait(), daemon=True).start()\n"
IN_CHILD = """
def work():
    global file
    file = fs.open(path, 'w'); file.write('new'); {}
child = multiprocessing.get_context('fork').Process(target=work); child.start(); child.join(); sys.exit(child.exitcode)"""

STORED = {
    "dropped": "json.dump('new', fs.open(path, 'w')); assert fs.cat(path) != b'old'",
    "below_a_wrapper": "with gzip.open(fs.open(path, 'wb'), 'wt') as file: file.write('new')",
    "zip": "archive = fsspec.filesystem('zip', fo='dfs://' + path, mode='w'); archive.pipe('a', b'new'); archive.close()",
    "log": "logging.basicConfig(stream=fs.open(path, 'w')); logging.error('new')",
    "exit_0": "with fs.open(path, 'w') as file: file.write('new'); sys.exit(0)",
    "in_a_handler": "file = fs.open(path, 'wb')\ntry: 1 / 0\nexcept Exception: file.write(b'new'); file.close()",
    "generator": "def sink():\n with fs.open(path, 'w') as f:\n  while True: f.write((yield))\ns = sink(); next(s); s.send('new')",
    "in_a_cycle": "import gc; c = [gzip.open(fs.open(path, 'wb'), 'wb')]; c[0].write(b'new'); c.append(c); del c; gc.collect()",
    "left_open": "def f(): pass\nfile = fs.open(path, 'w', compression='gzip'); file.write('new')",
    "never_freed": DAEMON + "file = fs.open(path, 'w'); file.write('new')",
    "never_freed_compressor": DAEMON + "file = fs.open(path, 'w', compression='gzip'); file.write('new')",
    "left_open_in_a_child": IN_CHILD.format(""),
    "exit_0_in_a_child": IN_CHILD.format("sys.exit(0)"),
    "late_thread_of_a_child": """
def work():
    file = fs.open(path, 'w', compression='gzip')
    threading.Thread(target=lambda: (threading.main_thread().join(), file.write('new'), file.close())).start()
child = multiprocessing.get_context('fork').Process(target=work); child.start(); child.join(); sys.exit(child.exitcode)""",
    "never_freed_of_fsspec": DAEMON + "file = fsspec.open('dfs://' + path, 'w').open(); file.write('new')",
    "open_after_its_transaction": "with fs.transaction: file = fs.open(path, 'w'); file.write('new')",
}
DISCARDED = {
    "uncaught": ("file = fs.open(path, 'w'); file.write('new'); 1 / 0", 1),
    "uncaught_in_a_library": ("json.dump(['new', object()], fs.open(path, 'w'))", 1),
    "exit_3": ("file = fs.open(path, 'wb'); file.write(b'new'); sys.exit(3)", 3),
    "exit_3_in_with": ("with fs.open(path, 'w') as file: file.write('new'); sys.exit(3)", 3),
    "killed": ("file = fs.open(path, 'wb'); file.write(b'new'); os.kill(os.getpid(), 9)", -9),
    "by_the_caller": ("file = fs.open(path, 'w'); file.write('new'); file.discard()", 0),
    "failed_child": (IN_CHILD.format("1 / 0"), 1),
    "stopped_daemon": (
        """wrote = threading.Event()
def work():
    with fs.open(path, 'wb') as file: file.write(b'new'); wrote.set(); threading.Event().wait()
threading.Thread(target=work, daemon=True).start(); wrote.wait()""",
        0,
    ),
}


@pytest.mark.parametrize("name", STORED)
def test_a_program_that_ends_well_has_its_file(fs: Any, top: str, python: Any, name: str) -> None:
    fs.pipe(path := f"{top}/a", b"old")
    program = python(f"{HEAD}path = {path!r}\n{STORED[name]}")
    assert (program.communicate(), program.returncode) == (("", ""), 0)
    content = fs.cat_file(path)
    assert b"new" in (gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content)


@pytest.mark.parametrize("name", DISCARDED)
def test_an_unfinished_draft_leaves_the_old_file(fs: Any, top: str, python: Any, name: str) -> None:
    fs.pipe(path := f"{top}/a", b"old")
    code, status = DISCARDED[name]
    program = python(f"{HEAD}path = {path!r}\n{code}")
    said = program.communicate()
    assert (program.returncode, fs.ls(top, detail=False), fs.cat_file(path)) == (status, [path], b"old"), said


@pytest.mark.parametrize("end", ["del file", "pass"])
def test_a_failed_store_prints_its_cause_and_fails_the_program(top: str, python: Any, end: str) -> None:
    program = python(f"file = fs.open('{top}/a', 'x'); file.write('second'); fs.pipe('{top}/a', b'first'); {end}")
    said = program.communicate()[1]
    assert (f"could not store {top}/a" in said, "exists" in said, program.returncode) == (True, True, 1), said


@pytest.mark.parametrize(
    "run",
    [
        "with futures.ProcessPoolExecutor(1) as pool: pool.submit(work).result()",
        "with multiprocessing.Pool(1) as pool: pool.apply(work)",
    ],
)
def test_a_worker_that_loses_a_file_fails_its_task(top: str, python: Any, run: str) -> None:
    work = f"def work(): file = fs.open('{top}/a', 'x'); file.write('second'); fs.pipe('{top}/a', b'first')"
    program = python(f"{HEAD}from concurrent import futures\n{work}\n{run}")
    said = program.communicate()[1]
    assert (f"could not store {top}/a" in said.splitlines()[-1], program.returncode) == (True, 1), said


@pytest.mark.parametrize("retry", ["fs.pipe(path, b'new')", "fs.pipe({path: b'new'})", "fs.open(path, 'wb').write(b'new')"])
@pytest.mark.parametrize("end", ["del first", "pass"])
def test_an_abandoned_attempt_yields_to_its_retry(fs: Any, top: str, python: Any, retry: str, end: str) -> None:
    program = python(f"path = {top!r} + '/a'; first = fs.open(path, 'w'); first.write('half'); {retry}; {end}")
    said = program.communicate()[1]
    assert (fs.cat_file(f"{top}/a"), program.returncode, "a newer file" in said) == (b"new", 0, True), said


def test_a_transaction_decides_about_a_dropped_draft(fs: Any, top: str) -> None:
    with fs.transaction:
        fs.open(f"{top}/a", "w").write("new")
        assert not fs.exists(f"{top}/a")
    assert fs.cat_file(f"{top}/a") == b"new"


def test_a_compressed_record_is_one_append(fs: Any, top: str, monkeypatch: Any) -> None:
    sizes, close = [], dfs.File.close
    monkeypatch.setattr(dfs.File, "close", lambda file: (sizes.append(fs.size(file.path)), close(file)))
    for name, opener in ("own", fs.open), ("fsspec", fsspec.open):
        with opener(f"dfs://{top}/{name}", "at", compression="gzip") as file:
            file.write("record")
    with fs.open(f"{top}/foreign.gz", "ab") as binary, gzip.open(binary, "at") as file:
        file.write("record")
    assert sizes == [0, 0, 0]
    assert [gzip.decompress(fs.cat_file(path)) for path in fs.find(top)] == [b"record"] * 3


def test_the_letters_of_a_mode_come_in_any_order(fs: Any, top: str) -> None:
    for mode in "tw", "ta":
        with fsspec.open(f"dfs://{top}/a", mode, compression="gzip") as file:
            file.write(mode)
    assert gzip.decompress(fs.cat_file(f"{top}/a")) == b"twta"


def test_an_appender_that_goes_back_fails(fs: Any, top: str) -> None:
    with pytest.raises(ValueError, match="only at the end"), fs.open(f"{top}/a", "ab") as file:
        zipfile.ZipFile(file, "w").writestr("member", "text")
    with fs.open(f"{top}/a", "ab") as file:
        file.truncate(file.seek(0))
        file.write(b"new")
    assert fs.cat_file(f"{top}/a") == b"new"


def test_a_flushed_update_outlives_its_process(fs: Any, top: str, python: Any) -> None:
    fs.pipe(f"{top}/a", b"old")
    program = python(f"file = fs.open('{top}/a', 'r+b'); file.write(b'new'); file.flush(); os._exit(0)")
    assert (program.communicate(), fs.cat_file(f"{top}/a")) == (("", ""), b"new")


@pytest.mark.alone
def test_an_exit_waits_once_for_a_silent_cluster(top: str, python: Any) -> None:
    code = f"""
files = [dfs.FileSystem(timeout=5).open('{top}/' + name, 'wb') for name in 'abc']
for file in files: file.write(b'new')
print(); input()"""
    masters, writer = list(map(int, os.environ["MASTER_PIDS"].split())), python(code)
    writer.stdout.readline()
    for master in masters:
        os.kill(master, signal.SIGSTOP)
    said = writer.communicate("\n")[1]
    for master in masters:
        os.kill(master, signal.SIGCONT)
    assert (said.count("could not store"), said.count("the cluster does not answer"), writer.returncode) == (3, 2, 1), said


@pytest.mark.alone
def test_an_interrupted_append_is_not_repeated(fs: Any, top: str, python: Any) -> None:
    code = f"""
import signal, threading
with fs.open('{top}/log', 'ab') as file:
    file.write(b'row')
    print(); input()
    threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT)).start()
    try:
        file.flush()
    except KeyboardInterrupt:
        print('interrupted')"""
    masters, writer = list(map(int, os.environ["MASTER_PIDS"].split())), python(code)
    writer.stdout.readline()
    for master in masters:
        os.kill(master, signal.SIGSTOP)
    print(file=writer.stdin, flush=True)
    said = writer.stdout.readline()
    for master in masters:
        os.kill(master, signal.SIGCONT)
    assert (said, writer.communicate(), fs.cat_file(f"{top}/log")) == ("interrupted\n", ("", ""), b"row")
