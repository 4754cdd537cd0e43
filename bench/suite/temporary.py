"""Starts a cluster of `dfs up` that lasts for one benchmark."""

import contextlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .harness import ENVIRONMENT, execute


@contextlib.contextmanager
def temporary_cluster(*options: str) -> Iterator[None]:
    """Changes to a new folder with three masters in `data` and their mount in `mnt`. Commands then find that cluster."""
    program = shutil.which("dfs", path=os.environ.get("DFS_BIN")) or sys.exit("bench: dfs is not in DFS_BIN or PATH")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as top:
        # Other users must reach the mount and the program.
        os.umask(0o022)
        os.chmod(top, 0o755)
        shutil.copy(program, top)
        os.chdir(top)
        ENVIRONMENT.update(DFS_ROOT=top, XDG_STATE_HOME=top, PATH=f"{top}:{ENVIRONMENT['PATH']}")
        execute("dfs", "up", "mnt", "--data", "data", "--masters", "3", *options)
        try:
            masters = sorted(Path("data").glob("master*/address"))
            ENVIRONMENT["DFS_MASTER"] = ",".join(file.read_text().split()[0] for file in masters)
            yield
        finally:
            execute("dfs", "down", "mnt", "--data", "data")
