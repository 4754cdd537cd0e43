"""Fixes the moment of `FileSystem(at=...)` when it is created."""

import datetime
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.config import apply_config

from ._urls import listed


class AtOneSnapshot(type(AbstractFileSystem)):  # type: ignore[misc]
    """Replaces `at` by its snapshot's exact name before fsspec records the options.

    fsspec caches, pickles and hashes an instance by its options, and "2h ago" means another snapshot each time.
    """

    def __call__(cls, *arguments: Any, **options: Any) -> Any:
        options = apply_config(cls, options)
        at = options.get("at")
        if isinstance(at, datetime.date):
            at = at.isoformat()
        if not isinstance(at, str | None):
            raise TypeError(f"at takes a snapshot's name, a time as text, or a datetime, but not {at!r}")
        if at is None:
            instance = super().__call__(*arguments, **options)
        else:
            exact = at if "/" in at else super().__call__(*arguments, **options | {"at": None})._cluster.find_snapshot(at)
            # fsspec's cache would retain a connection for each snapshot that the program has ever read.
            instance = super().__call__(*arguments, **options | {"at": exact, "skip_instance_cache": True})
            instance._spellings.add(at)
        listed.authorities = set()
        return instance
