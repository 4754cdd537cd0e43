"""Files, drafts, names, errors and rights."""

import array
import errno
import io
import os
import pickle
import random
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest

import dfs


def test_a_file_behaves_like_one_in_memory(fs, top):
    rng, model = random.Random(1), io.BytesIO()
    with fs.open(f"{top}/a", "w+b") as file:
        for _ in range(600):
            size = rng.choice([0, 1, 100, 9000, 70_000, 1_500_000])
            name, argument = rng.choice(
                [("write", rng.randbytes(size)), ("read", size), ("readline", size), ("seek", rng.randrange(3 << 20))]
            )
            assert getattr(file, name)(argument) == getattr(model, name)(argument)
            assert file.tell() == model.tell()
        assert file.write(array.array("i", [1, 2])) == model.write(array.array("i", [1, 2]))
    content = model.getvalue()
    with fs.open(f"{top}/a") as file:
        model.seek(0)
        # A loop over lines continues wherever another call has left the position.
        for line in file:
            assert (line, file.tell()) == (model.readline(), model.tell())
            if rng.random() < 0.02:
                name, size = rng.choice(["read", "readline"]), rng.choice([0, 1, 100, 9000])
                assert getattr(file, name)(size) == getattr(model, name)(size)
        assert model.tell() == len(content)
        file.seek(-len(content), os.SEEK_END)
        buffer = bytearray(len(content) + 5)
        assert buffer[: file.readinto(buffer)] == content
    bounds = [None, 0, 5, -7, 1 << 20, 1 << 40, -(1 << 40)]
    starts, ends = [start for start in bounds for _ in bounds], bounds * len(bounds)
    expected = [content[start:end] for start, end in zip(starts, ends, strict=True)]
    assert fs.cat_ranges([f"{top}/a"] * len(starts), starts, ends) == expected
    assert [fs.cat_file(f"{top}/a", start, end) for start, end in zip(starts, ends, strict=True)] == expected


def test_a_draft_appears_whole_or_not_at_all(fs, top, shell):
    path = f"{top}/a"
    fs.pipe(path, b"old")

    def fail_inside():
        with fs.open(path, "wb") as file:
            file.write(b"half")
            raise KeyError

    def fail_in_a_wrapper():
        with fs.open(path, "w") as file:
            file.write("half")
            raise KeyError

    def fail_in_fsspec():
        with fsspec.open(f"dfs://{path}", "wt", compression="gzip") as file:
            file.write("half")
            raise KeyError

    def fail_in_a_transaction():
        with fs.transaction:
            fs.pipe(path, b"half")
            raise KeyError

    def fail_in_a_compressor():
        with fs.open(path, "wb", compression="gzip") as file:
            file.write(b"half")
            raise KeyError

    for failure in (fail_inside, fail_in_a_compressor, fail_in_a_wrapper, fail_in_fsspec, fail_in_a_transaction):
        with pytest.raises(KeyError):
            failure()
        assert fs.cat(f"{top}/*") == {path: b"old"}, failure
    with fs.open(path, "wb") as file:
        file.write(b"new")
        assert shell(f"ls -A mnt/dfs{top}; cat mnt/dfs{path}") == "a\nold"
    assert shell(f"ls -A mnt/dfs{top}; cat mnt/dfs{path}") == "a\nnew"


@pytest.mark.parametrize("compression", ["gzip", "bz2", "xz", "zip"])
def test_a_compressed_file_appears_at_its_close(fs, top, compression):
    for mode, content in (("", "text"), ("b", b"bytes")):
        with fs.open(f"{top}/a", f"w{mode}", compression=compression) as file:
            file.write(content)
        with fs.open(f"{top}/a", f"r{mode}", compression=compression) as file:
            assert file.read() == content


def test_threads_share_a_file_without_losing_or_repeating_a_byte(fs, top):
    parts = [bytes([n]) * 100_000 for n in range(200)]
    with ThreadPoolExecutor(4) as pool:
        with fs.open(f"{top}/a", "wb") as file:
            list(pool.map(file.write, parts))
        with fs.open(f"{top}/a") as file:
            assert sorted(pool.map(file.read, map(len, parts))) == parts


def test_threads_share_a_new_directory(fs, top):
    with ThreadPoolExecutor(4) as pool:
        for number in range(100):
            fs.ls(top)
            list(pool.map(fs.pipe_file, [f"{top}/{number}/{name}" for name in "abcd"], [b""] * 4))
    assert len(fs.find(top)) == 400


def test_a_url_with_another_master_is_refused(fs, top):
    with pytest.raises(ValueError, match="three slashes"):
        fs.rm(f"dfs://old{top}", recursive=True)
    assert fs.exists(f"dfs://{top}")


def test_a_later_exit_handler_can_close_a_draft(fs, top, python):
    code = f"import atexit; atexit.register(lambda: file.close()); import dfs; file = dfs.FileSystem().open('{top}/a', 'w')"
    assert python(f"os.execv(sys.executable, [sys.executable, '-c', {code!r}])").communicate() == ("", "")
    assert fs.exists(f"{top}/a")


def test_only_one_of_two_exclusive_drafts_appears(fs, top):
    first, second = fs.open(f"{top}/a", "xb"), fs.open(f"{top}/a", "xb")
    first.write(b"first")
    first.close()
    with pytest.raises(FileExistsError):
        second.close()
    assert fs.cat(f"{top}/a") == b"first"


def test_the_end_of_a_program_discards_drafts_and_completes_appends(fs, top, python):
    code = f"a, b = fs.open('{top}/log', 'a'), fs.open('{top}/draft', 'w'); a.write('line'); b.write('half'); 1 / 0"
    assert "discarded" in python(code).communicate()[1]
    assert fs.cat(f"{top}/*") == {f"{top}/log": b"line"}


def test_a_replacement_has_the_owner_and_permissions_of_the_old_file(fs, top, shell):
    show = f"cd mnt/dfs{top}; getfacl -n a; readlink link"
    shell(f"cd mnt/dfs{top}; echo old > a; ln -s a link; chown 7:8 a; chmod 640 a; setfacl -m u:9:rw a")
    before = shell(show)
    fs.pipe(f"{top}/link", b"new")
    assert (shell(show), fs.cat(f"{top}/a")) == (before, b"new")


def test_errors_have_their_class_and_path(fs, top):
    fs.pipe(f"{top}/d/a", b"")
    for call, path, number in [
        (fs.open, "missing", errno.ENOENT),
        (fs.ls, "missing", errno.ENOENT),
        (fs.rm, "missing*", errno.ENOENT),
        (fs.open, "d", errno.EISDIR),
        (fs.touch, "d", errno.EISDIR),
        (fs.rm, "d", errno.EISDIR),
        (fs.touch, "d/a/b", errno.ENOTDIR),
        (fs.rmdir, "d", errno.ENOTEMPTY),
        (fs.mkdir, "d", errno.EEXIST),
        (fs.touch, "n" * 256, errno.ENAMETOOLONG),
        (lambda path: fs.cat_ranges([path], 0, 1, on_error="raise"), "missing", errno.ENOENT),
        (dfs.FileSystem(auto_mkdir=False).touch, "missing/a", errno.ENOENT),
    ]:
        with pytest.raises(type(OSError(number, ""))) as raised:
            call(f"{top}/{path}")
        assert (raised.value.errno, raised.value.filename) == (number, f"{top}/{path}")


def test_removals_and_moves_follow_no_link_and_take_names_literally(fs, top, shell):
    shell(f"cd mnt/dfs{top}; mkdir kept gone; touch kept/a b1 'b[1]' $'\\xff'; ln -s ../kept gone/link; ln -s kept link")
    fs.rm([f"{top}/gone", f"{top}/link", f"{top}/b[1]"], recursive=True)
    fs.mv(f"{top}/b*", f"{top}/kept")
    fs.mv(f"{top}/kept", f"{top}/new/name")
    assert fs.find(top) == [f"{top}/new/name/a", f"{top}/new/name/b1", f"{top}/\udcff"]
    shell(f"dfs undo 'mnt/dfs{top}/gone'; test -L mnt/dfs{top}/gone/link")


def test_a_quota_discards_the_draft(fs, top, shell):
    fs.pipe(f"{top}/a", b"old")
    shell(f"dfs quota set mnt/dfs{top} --bytes 4MiB")
    file = fs.open(f"{top}/a", "wb")
    with pytest.raises(OSError, match="quota") as raised:
        file.write(bytes(200 << 20))
    assert raised.value.errno == errno.EDQUOT
    with pytest.raises(OSError, match="discarded"):
        file.close()
    assert fs.cat(f"{top}/a") == b"old"


def test_the_permissions_of_the_user_apply(fs, top, shell, python):
    shell(
        f"""cp -rL var/lib/dfs/identity/client key; chown -R 65534 key; cd mnt/dfs{top}; mkdir -m 700 closed; mkdir -m 1777 tmp
            touch closed/a shown tmp/other; install -m 600 shown secret; chmod 666 tmp/other"""
    )
    code = f"""
fs.cat('{top}/secret')
os.setgroups([]); os.setgid(65534); os.setuid(65534)
for call, path in [(fs.cat, 'closed/a'), (fs.ls, 'closed'), (fs.cat, 'secret'), (fs.touch, 'shown'), (fs.touch, 'new'),
                   (fs.rm, 'shown'), (fs.mkdir, 'new'), (fs.rm, 'tmp/other'),
                   (lambda path: fs.open(path, 'ab'), 'shown'), (lambda path: fs.mv(path, '{top}/tmp/b'), 'tmp/other')]:
    try:
        call('{top}/' + path)
        print('may use', path)
    except PermissionError:
        pass
os.umask(0o027)
fs.pipe('{top}/tmp/own', fs.cat('{top}/shown'))"""
    user = python(code, DFS_IDENTITY=f"{os.environ['DFS_ROOT']}/key", DFS_MASTER="127.0.0.1")
    assert user.communicate() == ("", "")
    assert shell(f"stat -c '%u %a' mnt/dfs{top}/tmp/own") == "65534 640\n"


def test_the_rights_of_the_identity_apply(fs, top, shell):
    fs.pipe(f"{top}/a", b"inside")
    shell(f"line=$(dfs invite client --below {top} --read-only | grep -o 'dfs join.*'); $line --identity $PWD/reader")
    reader = dfs.FileSystem(identity=f"{os.environ['DFS_ROOT']}/reader")
    assert reader.cat("/*") == {"/a": b"inside"}
    with pytest.raises(OSError, match="only read") as raised:
        reader.touch("/b")
    assert raised.value.errno == errno.EROFS


def test_the_file_system_and_its_readers_can_be_pickled(fs, top):
    fs.pipe(f"{top}/a", b"abc")
    with fs.open(f"{top}/a") as file:
        file.read(1)
        copies = pickle.loads(pickle.dumps((fs, file)))
    assert (copies[0].cat(f"{top}/a"), copies[1].read()) == (b"abc", b"bc")
