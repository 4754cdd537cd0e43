"""Makes random calls on dfs and on a local folder, and compares their results, their errors and the trees.

SEEDS=100-200 selects other seeds. The tree of dfs is read through the mount.
"""

import contextlib
import itertools
import os
import pathlib
import random
import stat
from collections.abc import Callable
from typing import Any

import pytest
from fsspec.callbacks import Callback
from oracle import FOR_MANY, ONLY_IN_DFS, SAME_ERRORS, Oracle

import dfs

SEEDS = range(*map(int, os.environ.get("SEEDS", "0-6").split("-")))
CALLS = 150
READS = {"get", "interrupted_get", "cat", "cat_file", "lines", "info", "ls", "kinds", "find", "glob"}


class Interrupt(Callback):
    def relative_update(self, inc: int = 1) -> None:
        raise KeyboardInterrupt


def tree(top: str) -> dict[str, Any]:
    """The kind, mode, content, extended attributes and first name of each entry."""
    found, first = {}, {}
    for path in sorted(f"{at}/{name}" for at, folders, files in os.walk(top) for name in folders + files):
        status, name = os.lstat(path), path.removeprefix(top)
        content = pathlib.Path(path).read_bytes() if stat.S_ISREG(status.st_mode) else None
        content = os.readlink(path) if stat.S_ISLNK(status.st_mode) else content and (len(content), hash(content))
        attributes = [one for one in os.listxattr(path, follow_symlinks=False) if one.startswith("user.")]
        found[name] = stat.filemode(status.st_mode), content, attributes, first.setdefault(status.st_ino, name)
    return found


class Side:
    """One file system, with the folder of its tree on this machine and a folder for downloads."""

    def __init__(self, fs: Any, top: str, shown: str, scratch: pathlib.Path) -> None:
        self.fs, self.top, self.shown, self.scratch = fs, top, shown, scratch
        fs.makedirs(top)
        scratch.mkdir()

    def write(self, path: str, mode: str, data: bytes, end: str) -> Any:
        if end == "drop":
            return self.fs.open(path, mode).write(data)
        is_draft = isinstance(self.fs, Oracle) and mode[0] in "wx" and end == "interrupt"
        with (
            contextlib.suppress(KeyboardInterrupt, SystemExit),
            (self.fs.draft if is_draft else self.fs.open)(path, mode) as file,
        ):
            file.write(data)
            if end != "close":
                raise KeyboardInterrupt if end == "interrupt" else SystemExit(0)
            if "+" in mode:
                return file.flush(), data and file.tell(), file.seek(1), file.readline(), file.write(b"!"), file.seek(0), file.read()

    def download(self, path: str, recursive: bool) -> Any:
        target = self.scratch / str(len(os.listdir(self.scratch)))
        target.mkdir()
        self.fs.get(path, f"{target}/got", recursive=recursive)
        return tree(str(target))

    def interrupted_download(self, path: str) -> Any:
        target = self.scratch / "kept"
        target.write_bytes(b"old")
        if self.fs.isfile(path) and self.fs.size(path) and not isinstance(self.fs, Oracle):
            with pytest.raises(KeyboardInterrupt):
                self.fs.get_file(path, str(target), callback=Interrupt())
        return target.read_bytes()

    def upload(self, path: str, data: bytes, **options: Any) -> None:
        source = self.scratch / "source"
        (source / "b").mkdir(parents=True, exist_ok=True)
        for name in "a", "b/c":
            (source / name).write_bytes(data)
        self.fs.put(str(source if "recursive" in options else source / "a"), path, **options)

    def describe(self, info: dict[str, Any]) -> Any:
        details = (info["size"], stat.S_IMODE(info["mode"])) if info["type"] == "file" else ()
        return info["name"], info["type"], info["islink"], details

    def relative(self, result: Any) -> Any:
        if isinstance(result, dict):
            return self.relative(sorted(result.items()))
        if isinstance(result, list | tuple):
            return [self.relative(one) for one in result]
        return result.removeprefix(self.top) if isinstance(result, str) else result


def random_call(rng: random.Random) -> tuple[str, str, Callable[[Side], Any]]:
    """Returns a call's name, its arguments as a text, and the call."""

    def path() -> str:
        return "/".join(rng.choices("abc", k=rng.choice([1, 1, 2, 2, 3])))

    one, two, flag = path(), path(), rng.random() < 0.7
    many = rng.choice([one, one, one, f"{one}/", f"{one}/*", f"*/{one}", f"{one}/**/a", "[ab]"])
    target = two + rng.choice(["", "", "/"])
    data = rng.randbytes(rng.choice([0, 5, 5, 300, 5000, 70_000]))
    mode, end = (
        rng.choice(["wb", "w+b", "xb", "ab", "a+b", "r+b"]),
        rng.choice(["close", "close", "drop", "interrupt", "exit"]),
    )
    how, bits, depth = rng.choice(["overwrite", "create"]), rng.choice([0o600, 0o750, 0o777]), rng.choice([None, 1, 2])
    calls: dict[str, Callable[..., Any]] = {
        "pipe": lambda side, fs, at: fs.pipe_file(at(one), data, mode=how),
        "pipe_many": lambda side, fs, at: fs.pipe({at(one): data, at(two): data[:3]}),
        "write": lambda side, fs, at: side.write(at(one), mode, data, end),
        "touch": lambda side, fs, at: fs.touch(at(one), truncate=flag),
        "mkdir": lambda side, fs, at: fs.mkdir(at(one), create_parents=flag),
        "makedirs": lambda side, fs, at: fs.makedirs(at(one), exist_ok=flag),
        "rmdir": lambda side, fs, at: fs.rmdir(at(one)),
        "rm": lambda side, fs, at: fs.rm(at(many), recursive=flag),
        "copy": lambda side, fs, at: fs.copy(at(many), at(target), recursive=flag),
        "mv": lambda side, fs, at: fs.mv(at(many), at(target), recursive=True),
        "symlink": lambda side, fs, at: fs.symlink(at(two) if flag else two, at(one)),
        "link": lambda side, fs, at: fs.islink(at(two)) or fs.link(at(two), at(one)),
        "chmod": lambda side, fs, at: fs.chmod(at(one), bits),
        "setxattr": lambda side, fs, at: os.setxattr(f"{side.shown}/{one}", "user.origin", b"lab"),
        "put": lambda side, fs, at: side.upload(at(target), data, **{"recursive": True} if flag else {"mode": how}),
        "get": lambda side, fs, at: side.download(at(many), flag),
        "interrupted_get": lambda side, fs, at: side.interrupted_download(at(one)),
        "cat": lambda side, fs, at: fs.cat(at(many)),
        "cat_file": lambda side, fs, at: fs.cat_file(at(one), 1, 100),
        "lines": lambda side, fs, at: list(fs.open(at(one))),
        "info": lambda side, fs, at: side.describe(fs.info(at(one))),
        "ls": lambda side, fs, at: [side.describe(info) for info in fs.ls(at(one), detail=True)],
        "kinds": lambda side, fs, at: [
            is_so(at(one)) for is_so in (fs.exists, fs.lexists, fs.isdir, fs.isfile, fs.islink)
        ],
        "find": lambda side, fs, at: fs.find(at(one[:1]), maxdepth=depth, withdirs=flag),
        "glob": lambda side, fs, at: fs.glob(at(many), maxdepth=depth),
    }
    name = rng.choice([*calls, "pipe", "write", "write", "makedirs", "symlink", "link", "mv", "rm"])
    text = f"{name}: {one} {two} {many} {target} {flag} {mode} {end} {how} {depth} {len(data)}"
    return name, text, lambda side: calls[name](side, side.fs, lambda path: f"{side.top}/{path}")


def outcome(call: Callable[[Side], Any], side: Side) -> tuple[Any, Exception | None]:
    try:
        return side.relative(call(side)), None
    except (OSError, ValueError) as error:
        return None, error


def is_alike(first: Any, second: Any) -> bool:
    return type(first) is type(second) or any({first.errno, second.errno} <= errors for errors in SAME_ERRORS)


@pytest.mark.parametrize("seed", SEEDS)
def test_random_calls_end_as_in_a_local_folder(seed: int, tmp_path: pathlib.Path) -> None:
    rng, rounds, sides = random.Random(seed), itertools.count(), []
    for _ in range(CALLS):
        if not sides:
            top = f"/random/{os.getpid()}-{seed}-{(number := next(rounds))}"
            local = f"{tmp_path}/tree-{number}"
            sides = [
                Side(dfs.FileSystem(), top, f"{os.environ['DFS_ROOT']}/mnt/dfs{top}", tmp_path / f"dfs-{number}"),
                Side(Oracle(), local, local, tmp_path / f"local-{number}"),
            ]
        name, text, call = random_call(rng)
        before = tree(sides[1].shown)
        (found, error), (expected, expected_error) = (outcome(call, side) for side in sides)
        story = f"{text} -> {error!r}, locally {expected_error!r}, in {before}"
        if getattr(error, "errno", None) not in ONLY_IN_DFS:
            assert (found, error is None) == (expected, expected_error is None), story
            assert not error or name in FOR_MANY or is_alike(error, expected_error), story
        if error and name in FOR_MANY:
            sides = sides if tree(sides[0].shown) == tree(sides[1].shown) else []
        elif name not in READS:
            assert tree(sides[0].shown) == tree(sides[1].shown), story
    assert not sides or tree(sides[0].shown) == tree(sides[1].shown)
