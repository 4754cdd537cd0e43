"""Links, moves, URLs, downloads and caches: the library reads what a mount reads, or fails."""

import errno
import os
import pathlib
import pickle
import signal
from typing import Any

import fsspec
import pandas
import pytest
from fsspec.callbacks import Callback

import dfs


class Meanwhile(Callback):
    """Makes a call after the first part of a transfer."""

    def __init__(self, call: Any) -> None:
        super().__init__()
        self.calls = [call]

    def relative_update(self, inc: int = 1) -> None:
        if self.calls:
            self.calls.pop()()


def failing(number: int, times: int, call: Any) -> Any:
    """Makes the first calls of a method fail."""
    failures = [OSError(number, os.strerror(number))] * times

    def method(*arguments: Any) -> Any:
        if failures:
            raise failures.pop()
        return call(*arguments)

    return method


def test_a_linked_partition_is_read_and_an_unreachable_one_fails(fs: Any, top: str, shell: Any) -> None:
    for folder in "set/0", "raw/1":
        pandas.DataFrame({"a": [folder]}).to_parquet(f"dfs://{top}/{folder}/part.parquet")
    fs.symlink(f"{top}/raw/1", f"{top}/set/1")
    fs.symlink("..", f"{top}/set/0/loop")
    assert shell(f"readlink mnt/dfs{top}/set/1") == fs.readlink(f"{top}/set/1") + "\n" == "../raw/1\n"
    assert sorted(pandas.read_parquet(f"dfs://{top}/set")["a"]) == ["raw/1", "set/0"]
    shell(f"ln -s $PWD/mnt/dfs{top}/raw/1 mnt/dfs{top}/set/2")
    for read in lambda: pandas.read_parquet(f"dfs://{top}/set"), lambda: fs.glob(f"{top}/set/*/*.parquet"):
        with pytest.raises(OSError, match="leads out"):
            read()
    assert len(fs.glob(f"{top}/set/[01]/*.parquet")) == len(fs.find(f"{top}/set", on_error="omit")) - 1 == 2
    assert fs.info(f"{top}/set/2")["type"] == "link"
    fs.rm(f"{top}/set/**", recursive=True)
    assert fs.find(top) == [f"{top}/raw/1/part.parquet"]


def test_a_link_that_leads_through_a_file_cannot_be_listed(fs: Any, top: str) -> None:
    fs.touch(f"{top}/a")
    fs.symlink("a/b", f"{top}/link")
    with pytest.raises(NotADirectoryError):
        fs.ls(f"{top}/link")


def test_a_closed_directory_matters_only_if_it_can_match(fs: Any, top: str, shell: Any, python: Any) -> None:
    fs.pipe({f"{top}/sales/a": b"", f"{top}/hr/a": b""})
    fs.chmod(f"{top}/hr", 0o700)
    shell("cp -rL var/lib/dfs/identity/client nobody; chown -R 65534 nobody")
    code = f"""
os.setgroups([]); os.setgid(65534); os.setuid(65534)
print(*fs.glob('{top}/s*/*'), *fs.find('{top}', on_error='omit'))
for call in lambda: fs.glob('{top}/*/a'), lambda: fs.chmod('{top}/hr', 0o777), lambda: dfs.FileSystem(anon=True).open('{top}/hr/a'), \\
        lambda: fs.touch('{top}/sales/a', truncate=False):
    try:
        call()
    except PermissionError:
        print('denied')"""
    user = python(code, DFS_IDENTITY=f"{os.environ['DFS_ROOT']}/nobody", DFS_MASTER="127.0.0.1")
    assert user.communicate() == (f"{top}/sales/a {top}/sales/a\n" + "denied\n" * 4, "")


def test_a_move_into_a_quota_retains_attributes_and_links(fs: Any, top: str, shell: Any) -> None:
    shell(
        f"""cd mnt/dfs{top}; mkdir -p home old/d/e; dfs quota set home --bytes 1GiB; cd old
            head -c 3000000 /dev/urandom > d/a; ln d/a d/e/b; ln -s a d/link; echo small > c; ln c ../other
            chown -R 7:8 c d; chmod 600 c; chmod 2750 d; setfacl -m d:u:9:r d; setfacl -m u:9:r d/a
            python3 -c 'import os; [os.setxattr(name, "user.x", b"y") for name in ("c", "d")]'; touch -d 2020-01-01 c d"""
    )
    show = """getfacl -Rn c d | sort; cksum c d/link d/e/b; stat -c '%a %y' c d; stat -c %h d/a
              python3 -c 'import os; print(os.getxattr("c", "user.x"), os.getxattr("d", "user.x"))'"""
    before = shell(f"cd mnt/dfs{top}/old; {show}")
    fs.mv(f"{top}/old/", f"{top}/home", recursive=True)
    assert shell(f"cd mnt/dfs{top}/home; {show}") == before
    assert fs.ls(top, detail=False) == [f"{top}/home", f"{top}/other"]


@pytest.mark.parametrize("source", ["s", "s/", "s/*", "s/**/a"], ids=["directory", "content", "star", "stars"])
def test_a_move_of_limited_depth_has_the_files_of_a_copy(fs: Any, top: str, source: str) -> None:
    found = []
    for call in fs.copy, fs.mv:
        folder = f"{top}/{len(found)}"
        fs.pipe({f"{folder}/{name}": b"" for name in ["s/a", "s/d/a", "s/d/e/a", "t/old"]})
        call(f"{folder}/{source}", f"{folder}/t/", recursive=True, maxdepth=2)
        found.append([name.removeprefix(folder) for name in fs.find(f"{folder}/t")])
    assert (found[1], fs.find(f"{folder}/s")) == (found[0], [f"{folder}/s/d/e/a"])


def test_a_url_retains_its_cluster() -> None:
    for master in "a:7400,b", "unix:/run/dfs/socket", "[::1]:7400":
        url = dfs.FileSystem(master=master).unstrip_protocol("/sales")
        found, path = fsspec.url_to_fs(url)
        assert (found.storage_options["master"], path, fsspec.open(url).full_name) == (master, "/sales", url)
    with pytest.raises(ValueError, match="another cluster"):
        fsspec.open_files(["dfs:///a", "dfs://127.0.0.1:1/a"])[1].open()


def test_no_list_mixes_the_present_and_a_snapshot(fs: Any, top: str, shell: Any) -> None:
    shell("dfs snapshot create listed")
    urls = [f"dfs://{top}/a", f"dfs://listed@{top}/a"]
    for mixed in urls, urls[::-1]:
        with pytest.raises(ValueError, match="a list of URLs"):
            fsspec.get_fs_token_paths(mixed)
    assert [fsspec.open(url).fs.at is None for url in urls] == [True, False]


def test_a_fork_stays_with_the_cluster_of_its_parent(top: str, python: Any) -> None:
    code = f"""
import multiprocessing
fs.ls('/'); os.environ['DFS_MASTER'] = '127.0.0.1:1'
with multiprocessing.get_context('fork').Pool(1) as pool: print(pool.apply(fs.isdir, ['{top}']))"""
    assert python(code).communicate() == ("True\n", "")


def test_a_user_who_overwrites_a_file_of_another_leaves_its_owner(fs: Any, top: str, shell: Any, python: Any) -> None:
    shell(
        f"""cp -rL var/lib/dfs/identity/client writer; chown -R 65534 writer; cd mnt/dfs{top}
            mkdir -m 777 open; mkdir -m 1777 sticky; mkdir -m 755 closed
            echo older | tee {{open,sticky,closed}}/{{a,b,c}}; chown 7:8 */*; chmod 666 */*"""
    )
    code = f"""
os.setgroups([]); os.setgid(65534); os.setuid(65534)
for folder in fs.ls('{top}', detail=False):
    fs.pipe(folder + '/a', b'new'); fs.pipe({{folder + '/b': b'new', folder + '/c': b'new'}})"""
    user = python(code, DFS_IDENTITY=f"{os.environ['DFS_ROOT']}/writer", DFS_MASTER="127.0.0.1")
    assert user.communicate() == ("", "")
    found = fs.find(top, detail=True).values()
    assert [(one["uid"], one["gid"], fs.cat_file(one["name"])) for one in found] == [(7, 8, b"new")] * 9


def test_an_upload_follows_a_link_to_a_directory(fs: Any, top: str, tmp_path: pathlib.Path) -> None:
    (tmp_path / "tree").mkdir()
    (tmp_path / "other/deep").mkdir(parents=True)
    (tmp_path / "other/deep/a").write_bytes(b"text")
    (tmp_path / "other/back").symlink_to("../tree")
    (tmp_path / "tree/link").symlink_to("../other")
    fs.put(str(tmp_path / "tree"), f"{top}/copy", recursive=True)
    assert fs.cat(fs.find(top)) == {f"{top}/copy/link/deep/a": b"text"}


def test_an_exclusive_upload_loses_to_a_file_that_appears_meanwhile(fs: Any, top: str, tmp_path: pathlib.Path) -> None:
    (tmp_path / "a").write_bytes(b"second")
    with pytest.raises(FileExistsError):
        fs.put_file(tmp_path / "a", f"{top}/a", Meanwhile(lambda: fs.pipe(f"{top}/a", b"first")), mode="create")
    assert fs.cat_file(f"{top}/a") == b"first"


def test_a_failed_connection_names_its_remedy(python: Any, monkeypatch: Any, tmp_path: pathlib.Path) -> None:
    (tmp_path / "closed").mkdir(0o700)
    sockets = f"unix:{tmp_path}/closed/a,unix:{tmp_path}/closed/b"
    user = python(f"os.setuid(65534); dfs.FileSystem({sockets!r}).ls('/')")
    assert "this user has no identity" in user.communicate()[1]
    monkeypatch.setattr(dfs._sessions, "Connection", failing(errno.ETIMEDOUT, 1, None))
    with pytest.raises(TimeoutError, match="three slashes: dfs:///sales"):
        fsspec.open("dfs://sales/a.csv").open()


@pytest.mark.parametrize("how", ["sync", "notrunc"])
def test_a_read_starts_again_after_a_rewrite(fs: Any, top: str, shell: Any, tmp_path: pathlib.Path, how: str) -> None:
    fs.pipe(f"{top}/a", b"x" * 3_000_000)
    rewrite = f"dd if=/dev/zero of=mnt/dfs{top}/a bs=1000000 count=3 conv={how} status=none"
    fs.get_file(f"{top}/a", tmp_path / "a", callback=Meanwhile(lambda: shell(rewrite)))
    assert set((tmp_path / "a").read_bytes()) == {0}


def test_a_file_that_is_replaced_during_a_pause_is_not_absent(fs: Any, top: str, python: Any) -> None:
    fs.pipe(f"{top}/a", os.urandom(3_000_000))
    code = f"""
import signal
read = dfs.File.read
def paused(file):
    dfs.File.read = read
    print()
    os.kill(os.getpid(), signal.SIGSTOP)
    return read(file)
dfs.File.read = paused
print(len(fs.cat_file('{top}/a')))"""
    reader = python(code)
    os.waitpid(reader.pid, os.WUNTRACED)
    fs.pipe_file(f"{top}/a", b"new")
    reader.send_signal(signal.SIGCONT)
    assert reader.communicate() in [("\n3\n", ""), ("\n3000000\n", "")]


def test_a_download_retains_the_mode_and_the_links_of_the_local_file(fs: Any, top: str, tmp_path: pathlib.Path) -> None:
    fs.pipe(f"{top}/a", b"new")
    for name in "plain", "linked":
        (tmp_path / name).write_bytes(b"older")
        (tmp_path / name).chmod(0o640)
    os.link(tmp_path / "linked", tmp_path / "same")
    os.symlink("plain", tmp_path / "link")
    for name in "link", "linked":
        fs.get_file(f"{top}/a", tmp_path / name)
    found = {path.name: (path.read_bytes(), path.stat().st_mode & 0o777) for path in tmp_path.iterdir()}
    assert found == dict.fromkeys(["plain", "linked", "same", "link"], (b"new", 0o640))


@pytest.mark.parametrize("cache", ["simplecache", "filecache", "blockcache"])
def test_a_cache_retains_no_failed_read(
    fs: Any, top: str, tmp_path: pathlib.Path, monkeypatch: Any, cache: str
) -> None:
    fs.pipe_file(path := f"{top}/a", content := os.urandom(3 << 20))
    cached = fsspec.filesystem(cache, fs=fs, cache_storage=str(tmp_path))
    method = "_fetch_range" if cache == "blockcache" else "read"
    monkeypatch.setattr(dfs.File, method, failing(errno.ETIMEDOUT, 1, getattr(dfs.File, method)))
    with pytest.raises(TimeoutError), cached.open(path) as file:
        file.read()
    for start in 1 << 20, 0, 0:
        with cached.open(path) as file:
            file.seek(start)
            assert file.read() == content[start:]


def test_the_mapper_takes_only_an_absent_file_for_a_missing_key(fs: Any, top: str, shell: Any) -> None:
    mapper = fs.get_mapper(top)
    mapper.update({"a[1]": b"1", "d/b": b"2"})
    assert (mapper["a[1]"], mapper.getitems(["a[1]", "c"], on_error="omit")) == (b"1", {"a[1]": b"1"})
    with pytest.raises(KeyError):
        del mapper["c"]
    shell("line=$(dfs invite client --read-only | grep -o 'dfs join.*'); $line --identity $PWD/viewer")
    viewer = pickle.loads(pickle.dumps(dfs.FileSystem(identity=f"{os.environ['DFS_ROOT']}/viewer").get_mapper(top)))
    for change in viewer.clear, lambda: viewer.pop("d/b"):
        with pytest.raises(OSError, match="only read"):
            change()
    mapper.clear()
    assert fs.ls(top) == []


@pytest.mark.parametrize("call", ["rm", "mv"])
def test_a_pattern_with_a_final_slash_takes_only_directories(fs: Any, top: str, call: str) -> None:
    fs.pipe({f"{top}/d/file": b"", f"{top}/d/folder/file": b""})
    getattr(fs, call)(f"{top}/d/*/", *[f"{top}/to/"] * (call == "mv"), recursive=True)
    assert fs.ls(f"{top}/d", detail=False) == [f"{top}/d/file"]


def test_a_name_that_exists_goes_before_a_pattern(fs: Any, top: str, tmp_path: pathlib.Path) -> None:
    fs.pipe({f"{top}/d[1]/a": b"name", f"{top}/d1/a": b"match"})
    fs.copy(f"{top}/d[1]", f"{top}/tree", recursive=True)
    fs.copy(f"{top}/d[1]/a", f"{top}/file")
    fs.get(f"{top}/d[1]/a", local := f"{tmp_path}/a[1]")
    assert [fs.cat(f"{top}/{name}") for name in ("d[1]/a", "tree/a", "file")] == [b"name"] * 3
    assert pathlib.Path(local).read_bytes() == b"name"
    with pytest.raises(ValueError, match="both a name and a pattern"):
        fs.put(local, f"{top}/back")


@pytest.mark.parametrize("call", ["copy", "cp_file", "mv"])
def test_a_copy_or_move_that_creates_replaces_nothing(fs: Any, top: str, call: str) -> None:
    fs.pipe({f"{top}/a": b"new", f"{top}/b": b"old"})
    with pytest.raises(FileExistsError):
        getattr(fs, call)(f"{top}/a", f"{top}/b", mode="create")
    getattr(fs, call)(f"{top}/a", f"{top}/c", mode="create")
    assert (fs.cat(f"{top}/b"), fs.cat(f"{top}/c"), fs.exists(f"{top}/a")) == (b"old", b"new", call != "mv")
