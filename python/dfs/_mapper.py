"""fsspec's mapping of keys to files. The original takes an outage for a missing key, and a key for a pattern."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any

from fsspec.mapping import FSMap


class Mapper(FSMap):  # type: ignore[misc]
    """The result of `FileSystem.get_mapper`. Only an absent file is a missing key."""

    def __getitem__(self, key: str, default: Any = None) -> Any:
        try:
            return self.fs.cat_file(self._key_to_str(key))
        except self.missing_exceptions as error:
            if default is None:
                raise KeyError(key) from error
            return default

    def getitems(self, keys: Iterable[str], on_error: str = "raise") -> dict[str, Any]:
        """With `on_error="omit"`, only missing keys are left out."""
        keys, found = list(keys), {}
        for key, value in zip(keys, self.fs.cat_ranges(list(map(self._key_to_str, keys)), None, None), strict=True):
            if isinstance(value, self.missing_exceptions):
                if on_error == "omit":
                    continue
                value = KeyError(key)
            if isinstance(value, Exception) and on_error != "return":
                raise value
            found[key] = value
        return found

    def __delitem__(self, key: str) -> None:
        try:
            self.fs.rm_file(self._key_to_str(key))
        except self.missing_exceptions as error:
            raise KeyError(key) from error

    def clear(self) -> None:
        """Removes all keys. The directory stays, with its permissions and its quota."""
        names = []
        with contextlib.suppress(FileNotFoundError):
            names = self.fs.ls(self.root, detail=False)
        self.fs.rm(names, recursive=True)

    def __reduce__(self) -> tuple[Any, ...]:
        return Mapper, (self.root, self.fs, False, False, self.missing_exceptions)
