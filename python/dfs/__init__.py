"""Reads and writes a dfs cluster without a mount. fsspec knows it as `dfs://`."""

from ._file import File
from ._filesystem import FileSystem

__all__ = ["File", "FileSystem"]
