"""The calls for many files: their results, their failures, and their calls to the master."""

import contextlib
import errno
import functools
import os
import random
import re
import signal
import threading
import unittest.mock
import urllib.request

import pytest
from fsspec.callbacks import Callback

import dfs

# Around the limits of inline content, of a copy without a clone, of a batch, and of a file in memory.
SIZES = [0, 1, 4096, 4097, 10_000, 65_537, (1 << 20) + 1, (4 << 20) + 1]


def files_in(folder, count, size=10_000):
    return {f"{folder}/{number:04}": random.Random(f"{folder}{number}").randbytes(size) for number in range(count)}


def tree(folder):
    return {str(path.relative_to(folder)): path.is_dir() or path.read_bytes() for path in folder.rglob("*")}


@pytest.fixture
def calls(shell):
    """Returns the calls that the master serves during some work, apart from polls and heartbeats."""
    shell("dfs master lead a")

    def total():
        page = urllib.request.build_opener(urllib.request.ProxyHandler({})).open("http://127.0.0.1:7480/metrics")
        counts = re.findall(r'operation_duration_seconds_count{operation="(\w+)"} (\d+)', page.read().decode())
        return sum(int(count) for call, count in counts if not re.search("events|heartbeat", call))

    def during(work):
        before = total()
        work()
        return total() - before

    return during


@pytest.mark.alone
def test_many_files_share_their_calls_to_the_master(fs, top, calls, tmp_path, capfd):
    """A single call costs a file up to five. A batch leaves after 10 ms, so a slow machine sends more of them."""
    files = files_in(f"{top}/a", 600)
    works = {
        "pipe": lambda one: one.pipe(files),
        "pipe over old files": lambda one: one.pipe(files),
        "cat": lambda one: one.cat(f"{top}/a/*"),
        "get": lambda one: one.get(f"{top}/a", f"{tmp_path}/a", recursive=True),
        "put": lambda one: one.put(f"{tmp_path}/a", f"{top}/b", recursive=True),
        "copy": lambda one: one.copy(f"{top}/b", f"{top}/c", recursive=True),
        "rm": lambda one: one.rm(f"{top}/c", recursive=True),
        "rm of a list": lambda one: one.rm(list(files)),
    }
    for number, (name, work) in enumerate(works.items()):
        one = dfs.FileSystem(timeout=70 + number)
        count = calls(functools.partial(work, one))
        assert 0 < count < len(files) // 2, name
        # For a second after its last change, a living session keeps others from batching in its directories.
        one._cluster.shutdown()
        # The harness takes a silent program for a hung one.
        with capfd.disabled():
            print(name, count, flush=True)
    assert list(fs.cat(f"{top}/*/*").values()) == list(files.values())


def test_files_of_all_sizes_arrive_everywhere(fs, top, shell, tmp_path):
    files = {f"{top}/a/{round}/{size}": random.randbytes(size) for round in range(2) for size in SIZES}
    fs.pipe(dict.fromkeys(files, b"old"))
    fs.pipe(files)
    fs.mkdir(f"{top}/a/empty")
    fs.copy(f"{top}/a", f"{top}/b", recursive=True)
    got, put = Callback(), Callback()
    fs.get(f"{top}/b", f"{tmp_path}/c", recursive=True, callback=got)
    fs.put(f"{tmp_path}/c", f"{top}/d", recursive=True, callback=put)
    assert fs.cat(f"{top}/a/*/*") == files
    assert {name: data for name, data in tree(tmp_path / "c").items() if data is not True} == {
        name.removeprefix(f"{top}/a/"): data for name, data in files.items()
    }
    assert (got.size, got.value) == (put.size, put.value) == (len(files) + 4,) * 2
    shell(f"cd mnt/dfs{top}; diff -r a b; diff -r a d")


def test_a_copy_shares_the_stored_bytes(fs, top, shell):
    def stored():
        return int(shell("du -sk --exclude 'master*' var/lib/dfs").split()[0]) << 10

    fs.pipe(f"{top}/a/1", data := random.randbytes(16 << 20))
    before = stored()
    fs.copy(f"{top}/a/1", f"{top}/a/2")
    fs.copy(f"{top}/a", f"{top}/b", recursive=True)
    assert stored() - before < len(data) // 2
    fs.rm(f"{top}/a", recursive=True)
    assert fs.cat(f"{top}/b/*") == {f"{top}/b/1": data, f"{top}/b/2": data}


def test_copies_of_copies_happen_in_their_order(fs, top):
    fs.pipe({f"{top}/a": b"a", f"{top}/b": b"b"})
    fs.copy([f"{top}/{name}" for name in "abab"], [f"{top}/{name}" for name in "bcdd"])
    assert list(fs.cat(f"{top}/*").values()) == [b"a"] * 4


def test_a_reader_sees_only_whole_files_and_no_draft(fs, top):
    versions = [{f"{top}/{number}": bytes([round]) * 5000 for number in range(30 * round)} for round in range(1, 4)]
    reader, writer = dfs.FileSystem(timeout=72), threading.Thread(target=lambda: [fs.pipe(one) for one in versions])
    writer.start()
    while writer.is_alive():
        assert all(one["size"] == 5000 and one["name"] in versions[-1] for one in reader.ls(top))
    assert reader.cat(f"{top}/*") == versions[-1]


def test_the_files_outlive_a_kill_right_after_the_call(fs, top, python):
    code = f"""
fs.pipe({{f'{top}/a/{{n}}': bytes(n * 40) for n in range(300)}})
fs.rm([f'{top}/a/{{n}}' for n in range(100)])
os.kill(os.getpid(), 9)"""
    assert python(code).wait() == -signal.SIGKILL
    assert fs.cat(f"{top}/a/*") == {f"{top}/a/{n}": bytes(n * 40) for n in range(100, 300)}


def test_a_single_change_after_a_bulk_call_still_waits_for_the_master(fs, top, python):
    code = f"fs.pipe({{f'{top}/{{n}}': b'' for n in range(50)}}); fs.mkdir('{top}/made'); os.kill(os.getpid(), 9)"
    assert python(code).wait() == -signal.SIGKILL
    assert fs.isdir(f"{top}/made")


def test_replaced_files_retain_their_attributes_and_links(fs, top, shell):
    files = files_in(top, 40)
    fs.pipe(dict.fromkeys(files, b"old"))
    shell(
        f"""cd mnt/dfs{top}; chmod 600 0010; chmod 777 0014; chown 7:8 0018; setfacl -m u:9:rw 0022; ln 0026 hard
            python3 -c 'import os; os.setxattr("0030", "user.a", b"b")'; mv 0034 target; ln -s target 0034"""
    )
    show = f"""cd mnt/dfs{top}; stat -c '%N %a %u %g %h' *; getfacl -n 0022
               python3 -c 'import os; print(os.getxattr("0030", "user.a"))'"""
    before = shell(show)
    dfs.FileSystem(timeout=73).pipe(files)
    assert shell(show) == before
    assert fs.cat(f"{top}/*") == files | {f"{top}/hard": files[f"{top}/0026"], f"{top}/target": files[f"{top}/0034"]}


def test_only_one_of_several_creators_gets_a_name(fs, top):
    winners = []

    def create(number):
        files = files_in(f"{top}/own{number}", 20) | {f"{top}/shared": bytes([number])}
        with contextlib.suppress(OSError):
            dfs.FileSystem(timeout=80 + number).pipe(files, mode="create")
            winners.append(bytes([number]))

    threads = [threading.Thread(target=create, args=(number,)) for number in range(3)]
    for step in (threading.Thread.start, threading.Thread.join):
        for thread in threads:
            step(thread)
    assert winners == [fs.cat(f"{top}/shared")]


def test_a_failure_names_its_file_and_the_earlier_ones_are_stored(fs, top, tmp_path):
    first, missing = files_in(f"{top}/a", 30), f"{top}/a/missing"
    one, folder, later = f"{top}/a/0000", f"{top}/a", f"{top}/later"
    (tmp_path / "a").write_bytes(b"a")
    for call, number, path in [
        (lambda: fs.pipe(first | {folder: b"", later: b""}), errno.EISDIR, folder),
        (lambda: fs.pipe({f"{one}/b": b"", later: b""}), errno.ENOTDIR, f"{one}/b"),
        (lambda: fs.pipe({one: b"", later: b""}, mode="create"), errno.EEXIST, one),
        (lambda: fs.put([f"{tmp_path}/a"], [one], mode="create"), errno.EEXIST, one),
        (lambda: dfs.FileSystem(auto_mkdir=False).pipe({f"{missing}/b": b""}), errno.ENOENT, f"{missing}/b"),
        (lambda: fs.put([f"{tmp_path}/a", f"{tmp_path}/b"], [f"{top}/put", later]), errno.ENOENT, f"{tmp_path}/b"),
        (lambda: fs.get([one, missing], [f"{tmp_path}/c", f"{tmp_path}/d"]), errno.ENOENT, missing),
        (lambda: fs.cat([one, missing]), errno.ENOENT, missing),
        (lambda: fs.copy([one, missing, one], [f"{top}/copied", later, later]), errno.ENOENT, missing),
        (lambda: fs.copy(missing, f"{later}/b"), errno.ENOENT, missing),
        (lambda: fs.rm([missing, one]), errno.ENOENT, missing),
        (lambda: fs.rm(top, recursive=True, maxdepth=1), errno.ENOTEMPTY, folder),
    ]:
        with pytest.raises(OSError) as raised:
            call()
        assert (raised.value.errno, raised.value.filename) == (number, path)
    assert fs.cat([f"{top}/put", f"{top}/copied"]) == {f"{top}/put": b"a", f"{top}/copied": first[one]}
    assert tree(tmp_path) == {"a": b"a", "c": first[one]}
    assert fs.cat(f"{folder}/*") == first and not fs.exists(later)
    assert fs.cat([one, missing], on_error="omit") == {one: first[one]}
    assert isinstance(fs.cat([one, missing], on_error="return")[missing], FileNotFoundError)
    fs.copy([missing, one], [f"{top}/b/1", f"{top}/b/2"], on_error="ignore")
    assert fs.cat(f"{top}/b/*") == {f"{top}/b/2": first[one]}


@pytest.mark.parametrize("limit", ["--bytes 2MiB", "--inodes 20"])
def test_a_quota_ends_the_call_and_leaves_whole_files(fs, shell, limit):
    folder = f"/bulk-{limit.split()[1]}"
    files = files_in(folder, 60, 200_000)
    fs.mkdir(folder)
    shell(f"dfs quota set mnt/dfs{folder} {limit}")
    with pytest.raises(OSError, match="quota") as raised:
        fs.pipe(files)
    stored = fs.cat(f"{folder}/*")
    assert stored.items() < files.items() and raised.value.filename in files.keys() - stored.keys()


def test_small_reads_share_a_fetch_until_a_seek(fs, top):
    fs.pipe(f"{top}/a", data := random.randbytes(20_000))
    with fs.open(f"{top}/a") as file, fs.open(f"{top}/a", "r+b") as writer:
        file._handle = handle = unittest.mock.Mock(wraps=file._handle)
        assert b"".join(iter(lambda: file.read(7), b"")) == data
        assert handle.read.call_count < 10
        writer.seek(len(data) - 1)
        writer.write(b"xy")
        assert file.read(7) == b"y"
        file.seek(-2, os.SEEK_END)
        assert file.read(1) == b"x"


def test_a_transaction_covers_the_bulk_calls(fs, top):
    fs.pipe(f"{top}/a", b"a")
    with pytest.raises(KeyError), fs.transaction:
        fs.pipe({f"{top}/b": b"", f"{top}/c": b""})
        fs.copy([f"{top}/a"] * 2, [f"{top}/d", f"{top}/e"])
        raise KeyError
    assert fs.find(top) == [f"{top}/a"]


def test_a_fork_amid_bulk_calls_gives_a_child_that_makes_its_own(fs, top, python):
    code = f"""
import threading, warnings
warnings.simplefilter('ignore')
def work(name):
    files = {{f'{top}/{{name}}/{{n}}': bytes(n * 50) for n in range(150)}}
    fs.pipe(files)
    assert fs.cat(list(files)) == files
    fs.rm('{top}/' + name, recursive=True)
has_forked = threading.Event()
def repeat():
    while not has_forked.is_set():
        work('parent')
threading.Thread(target=repeat).start()
for child in range(4):
    if os.fork() == 0:
        work(str(child))
        os._exit(0)
    print(os.wait()[1], end='')
has_forked.set()"""
    assert python(code).communicate() == ("0000", "")
    assert fs.ls(top) == []


@pytest.mark.alone
def test_ctrl_c_ends_a_bulk_call_and_an_outage_costs_one_timeout(fs, top, python):
    code = f"""
import signal, threading
hasty = dfs.FileSystem(timeout=3)
print(fs.exists('{top}'), hasty.exists('{top}'))
input()
names = [f'{top}/{{n}}' for n in range(2000)]
print({{type(one).__name__ for one in hasty.cat(names, on_error='return').values()}})
threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT)).start()
try:
    fs.pipe(dict.fromkeys(names, b'x'))
except KeyboardInterrupt:
    print('interrupted')
print(len(fs.ls('{top}')) < 2)"""
    writer, masters = python(code), [int(pid) for pid in os.environ["MASTER_PIDS"].split()]
    assert writer.stdout.readline() == "True True\n"
    for pid in masters:
        os.kill(pid, signal.SIGSTOP)
    print(file=writer.stdin, flush=True)
    said = [writer.stdout.readline() for _ in range(2)]
    for pid in masters:
        os.kill(pid, signal.SIGCONT)
    assert (said, writer.communicate()) == (["{'TimeoutError'}\n", "interrupted\n"], ("True\n", ""))
