"""Fixes the moment of `FileSystem(at=...)` when it is created."""

import datetime
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.config import apply_config


class AtOneSnapshot(type(AbstractFileSystem)):  # type: ignore[misc]
    """Replaces `at` by its snapshot's exact name before fsspec records the options.

    fsspec caches, pickles and hashes an instance by its options, and "2h ago" means another snapshot each time.
    """

    def __call__(cls, *arguments: Any, **options: Any) -> Any:
        options = apply_config(cls, options)
        at = options.get("at")
        if isinstance(at, datetime.date):
            at = at.isoformat()
        if at is None or "/" in at:
            return super().__call__(*arguments, **options)
        present = super().__call__(*arguments, **options | {"at": None})
        past = super().__call__(*arguments, **options | {"at": present._cluster.find_snapshot(at)})
        past._spellings.add(at)
        return past
