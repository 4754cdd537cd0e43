"""The programs of colleagues.rs: `colleagues.py office|laptop setup|git|sqlite|mail|check`.

Each runs in its machine's root. The local folder ../notes has the test's flags, and one line for
each acknowledged step. Any call of the laptop may fail. The office may only meet locks.
"""

import collections
import fcntl
import itertools
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

SIDE, PROGRAM = sys.argv[1:]
NOTES, MOUNT = Path("../notes"), Path("mnt/dfs")
REPOSITORY, DATABASE, MAILDIR = MOUNT / "repository", MOUNT / "bank/db", MOUNT / "maildir"
LOCKED = re.compile(r"\.lock': File exists|but expected|database is locked")
os.environ.update(GIT_CONFIG_GLOBAL="/dev/null", GIT_CONFIG_NOSYSTEM="1", LC_ALL="C")


def run(*words: str | Path) -> str:
    done = subprocess.run(words, check=False, capture_output=True, text=True, errors="replace")
    if done.returncode:
        raise OSError(f"{words}: {done.stdout}{done.stderr}")
    return done.stdout


def git(*words: str) -> str:
    return run("git", "-C", REPOSITORY, *words)


def sql(text: str) -> str:
    return run("sqlite3", "-bail", "-cmd", ".timeout 2000", DATABASE, text)


def setup() -> None:
    for folder in REPOSITORY, DATABASE.parent, MAILDIR / "tmp", MAILDIR / "new", MAILDIR / "cur":
        folder.mkdir(parents=True)
    git("init", "--template=", "-b", "main")
    # No git process may outlive its command, or its lock files would count as stale.
    for setting in "user.name=a", "user.email=a@example.org", "core.abbrev=40", "maintenance.auto=false":
        git("config", *setting.split("="))
    git("commit", "--allow-empty", "-m", "first")
    sql("CREATE TABLE rows(name PRIMARY KEY, filler); CREATE TABLE total(n); INSERT INTO total VALUES(0)")


def remove_stale_locks() -> None:
    """A lock file is stale only while the laptop runs no git, not even a paused one."""
    with open(NOTES / "git-runs", "w") as guard:
        try:
            fcntl.flock(guard, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        for pattern in "*.lock", "packed-refs.new", "refs/heads/*.lock":
            for lock in (REPOSITORY / ".git").glob(pattern):
                lock.unlink()


def commit(name: str) -> str:
    file = f"{SIDE}-{random.randrange(4)}"
    (REPOSITORY / file).write_text(name)
    git("add", file)
    # Both sides share the file of the message, so it may be empty.
    said = git("commit", "--allow-empty", "--allow-empty-message", "-m", name)
    return str(re.findall(r"[0-9a-f]{40}", said)[0])


def git_step(name: str) -> str:
    if SIDE == "laptop":
        with open(NOTES / "git-runs", "w") as guard:
            fcntl.flock(guard, fcntl.LOCK_EX)
            return commit(name)
    try:
        if random.randrange(4) == 0:
            git("pack-refs", "--all")
        return commit(name)
    except OSError:
        remove_stale_locks()
        raise


def sqlite_step(name: str) -> str:
    sql(f"BEGIN IMMEDIATE; INSERT INTO rows VALUES('{name}', randomblob(900)); UPDATE total SET n = n + 1; COMMIT")
    return name


def body(name: str) -> bytes:
    """Half of the mails are inline."""
    return f"{name}\n".encode() * (20 if int(name[-1]) % 2 else 900)


def mail_step(name: str) -> str:
    with open(MAILDIR / "tmp" / name, "xb") as mail:
        mail.write(body(name))
        mail.flush()
        if random.randrange(8) == 0:
            os.fsync(mail.fileno())
    os.rename(MAILDIR / "tmp" / name, MAILDIR / "new" / name)
    if SIDE == "office":
        for new in os.listdir(MAILDIR / "new"):
            os.rename(MAILDIR / "new" / new, MAILDIR / "cur" / f"{new}:2,S")
    return name


def is_set(flag: str) -> bool:
    return (NOTES / flag).exists()


def pause() -> None:
    """The laptop works alone and fast before a fault, and starts no step during it."""
    end = time.monotonic() + random.uniform(0.3, 2 if os.environ.get("DFS_LONG") else 1)
    while True:
        time.sleep(0.01 if SIDE == "laptop" and is_set("burst") else 0.05)
        if is_set("burst"):
            if SIDE == "laptop":
                return
        elif PROGRAM == "git" and is_set("office-git-loses" if SIDE == "laptop" else "laptop-git-loses"):
            continue
        elif time.monotonic() > end and not (SIDE == "laptop" and is_set("away")):
            return


def work(step: Callable[[str], str]) -> None:
    with open(NOTES / f"{SIDE}-{PROGRAM}", "a", buffering=1) as acknowledged:
        for number in itertools.takewhile(lambda _: not is_set("over"), itertools.count()):
            try:
                print(step(f"{SIDE}-{number}"), file=acknowledged)
            except OSError as error:
                if SIDE == "office" and not LOCKED.search(str(error)):
                    raise
                (NOTES / f"{SIDE}-{PROGRAM}.error").write_text(str(error))
            pause()


def noted(name: str) -> set[str]:
    return set((NOTES / name).read_text().split())


def check() -> None:
    git("fsck", "--full", "--strict")
    lost = noted("office-git") - set(git("rev-list", "main").split())
    assert not lost, f"commits of the office have left the branch: {lost}"
    said = sql("PRAGMA integrity_check; SELECT n - (SELECT count(*) FROM rows) FROM total")
    assert said == "ok\n0\n", f"the database is corrupt, or has part of a transaction: {said}"
    lost = noted("office-sqlite") - set(sql("SELECT name FROM rows").split())
    assert not lost, f"rows of the office have left the database: {lost}"
    places = collections.defaultdict(list)
    for path in [*MAILDIR.rglob("*"), *MOUNT.glob("dfs-conflicts/laptop-*/**/*")]:
        # A draft is no mail. It stays in tmp if only its rename is set aside.
        if path.is_file() and path.parent != MAILDIR / "tmp":
            places[path.read_bytes()].append(str(path))
    for name in noted("office-mail") | noted("laptop-mail"):
        assert len(places[body(name)]) == 1, f"mail {name} is not in one place: {places[body(name)]}"


if PROGRAM in ("setup", "check"):
    globals()[PROGRAM]()
else:
    work(globals()[f"{PROGRAM}_step"])
