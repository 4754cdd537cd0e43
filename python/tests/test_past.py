"""`FileSystem(at=...)`."""

import datetime
import errno
import gc
import os
import pickle
import random

import fsspec
import pytest

import dfs


@pytest.fixture
def snapshot(shell, top):
    """Takes a snapshot with the name of the test."""

    def take():
        shell(f"dfs snapshot create {top[1:]}")
        return dfs.FileSystem(at=top[1:])

    return take


def test_a_snapshot_shows_the_files_of_its_moment(fs, top, snapshot, shell, tmp_path):
    files = {f"{top}/d/{n}": bytes([n % 256]) * n for n in range(1100)} | {f"{top}/large": random.randbytes(5 << 20)}
    fs.pipe(files)
    shell(f"ln -s d mnt/dfs{top}/link")
    listed, old = fs.ls(top), snapshot()
    fs.rm([f"{top}/d", f"{top}/link"], recursive=True)
    fs.pipe({f"{top}/large": b"new", f"{top}/added": b""})
    assert old.ls(top) == listed
    assert old.cat([f"{top}/d/*", f"{top}/large"]) == files
    assert old.cat(f"{top}/link/../link/7") == b"\7" * 7
    assert not old.exists(f"{top}/added")
    with fsspec.open(url := old.unstrip_protocol(f"{top}/large")) as file:
        file.seek(-10, os.SEEK_END)
        assert file.read() == files[f"{top}/large"][-10:]
    with pytest.raises(ValueError, match="snapshot"):
        fs.cat(url)
    with fsspec.open(f"dfs://{top[1:]}@{top}/d/1") as file:
        assert file.read() == b"\1"
    old.get(f"{top}/large", str(tmp_path))
    assert (tmp_path / "large").read_bytes() == files[f"{top}/large"]


def test_a_snapshot_refuses_every_change(fs, top, snapshot, shell, tmp_path):
    file, folder, new = f"{top}/a", f"{top}/d", f"{top}/new"
    fs.pipe(file, b"a")
    fs.mkdir(folder)
    (tmp_path / "a").write_bytes(b"")
    old, show = snapshot(), f"find mnt/dfs{top} -printf '%p %m %s %C@\\n'"
    before = shell(show)
    for call, *arguments in [
        *((old.open, path, mode) for path in (file, new) for mode in ("wb", "ab", "a+b")),
        *((call, path) for call in (old.touch, old.mkdir, old.makedirs) for path in [new]),
        *((call, file, new) for call in (old.mv, old.copy, old.link, old.symlink)),
        (old.open, file, "r+b"),
        (old.open, new, "xb"),
        (old.touch, file, False),
        (old.touch, folder, False),
        (old.chmod, file, 0o600),
        (old.chmod, folder, 0o700),
        (old.pipe, {file: b"", new: b""}),
        (old.put, f"{tmp_path}/a", new),
        (old.rm, top, True),
        (old.rm_file, file),
        (old.rmdir, folder),
    ]:
        with pytest.raises(OSError) as raised:
            call(*arguments)
        assert raised.value.errno == errno.EROFS, (call, arguments)
    assert shell(show) == before


def test_the_moment_survives_pickling_and_a_fork(fs, top, snapshot, shell, python):
    fs.pipe(f"{top}/a", b"first")
    old = snapshot()
    file = old.open(f"{top}/a")
    pickled = pickle.dumps((old, file))
    # The name now means another snapshot, while the first one stays for its reader.
    shell(f"dfs snapshot remove {top[1:]}")
    fs.pipe(f"{top}/a", b"second")
    assert snapshot().cat(f"{top}/a") == b"second"
    code = f"""
import pickle
old, file = pickle.loads({pickled!r})
if os.fork() == 0:
    print(old.cat('{top}/a'), file.read())
    sys.exit()
os.wait()"""
    assert python(code).communicate() == ("b'first' b'first'\n", "")


def test_times_are_spelled_as_for_a_mount(fs, top, snapshot):
    fs.pipe(f"{top}/a", b"")
    old = snapshot()
    now = datetime.datetime.now(datetime.UTC)
    for at in ["0s ago", now, now.astimezone().strftime("%F %T"), old.at.partition("/")[0]]:
        assert dfs.FileSystem(at=at).exists(f"{top}/a")
    refusals = {"unknown": "no snapshot", "2001-01-01": "no snapshot", "9999-01-01": "future", "a/1": "expired"}
    for at, why in refusals.items():
        with pytest.raises(OSError, match=why) as raised:
            dfs.FileSystem(at=at).ls("/")
        assert raised.value.errno == errno.EINVAL
    with pytest.raises(TypeError, match="a datetime"):
        dfs.FileSystem(at=now.timestamp())


def test_a_user_needs_the_permission_both_then_and_now(fs, top, snapshot, shell, python):
    shell(
        f"""cp -rL var/lib/dfs/identity/client past-key; chown -R 65534 past-key; cd mnt/dfs{top}
            touch always then now; chmod 600 now; mkdir -m 700 closed; touch closed/a"""
    )
    old = snapshot()
    shell(f"cd mnt/dfs{top}; chmod 600 then; chmod 644 now")
    code = f"""
old = dfs.FileSystem(at={old.at!r})
old.cat('{top}/then')
os.setgroups([]); os.setgid(65534); os.setuid(65534)
for name in 'always', 'then', 'now', 'closed/a':
    try:
        print(name, old.cat_file('{top}/' + name))
    except PermissionError:
        pass"""
    user = python(code, DFS_IDENTITY=f"{os.environ['DFS_ROOT']}/past-key", DFS_MASTER="127.0.0.1")
    assert user.communicate() == ("always b''\n", "")


def test_a_limited_identity_sees_the_past_of_its_directory(fs, top, snapshot, shell):
    fs.pipe(f"{top}/d/a", b"old")
    shell(f"line=$(dfs invite client --below {top} --read-only | grep -o 'dfs join.*'); $line --identity $PWD/past")
    snapshot()
    fs.pipe(f"{top}/d/b", b"new")
    assert dfs.FileSystem(identity=f"{os.environ['DFS_ROOT']}/past", at=top[1:]).cat("/*/*") == {"/d/a": b"old"}


def test_the_url_of_another_snapshot_is_refused(fs, top, snapshot, shell):
    fs.pipe(f"{top}/a", b"first")
    old = snapshot()
    fs.pipe(f"{top}/a", b"second")
    shell(f"dfs snapshot create {top[1:]}-2")
    assert old.cat(f"dfs://{top[1:]}@{top}/a") == b"first"
    with pytest.raises(ValueError, match="snapshot"):
        old.cat(f"dfs://{top[1:]}-2@{top}/a")


def test_a_loop_over_snapshots_retains_few_connections(top, snapshot):
    at, sessions = snapshot().at, dfs._sessions
    timeouts = range(80, 81 + sessions._recent.maxlen)
    for timeout in timeouts:
        assert dfs.FileSystem(at=at, timeout=timeout).ls(top) == []
    gc.collect()
    assert [key[0].timeout for key in sessions._connections if key[0].at == at] == list(timeouts[1:])
