"""Keeps the cluster and the snapshot of a URL, although fsspec gives all URLs of a list to the instance of the first."""

import threading
import urllib.parse


def authority(url: str) -> str:
    return url.removeprefix("dfs://").partition("/")[0] if url.startswith("dfs://") else ""


def options_of(url: str) -> dict[str, str]:
    at, _, master = authority(url).rpartition("@")
    return {key: urllib.parse.unquote(text) for key, text in (("master", master), ("at", at)) if text}


class PathOfUrl(str):
    """A path with the options of its URL."""

    named: dict[str, str]


class _Listed(threading.local):
    """The URLs that fsspec parses between its request for an instance and its first use of it. They are one list.

    Dask and pyarrow turn a `PathOfUrl` into a plain string, so a later check would miss them.
    """

    authorities: set[str] | None = None

    def check(self) -> None:
        authorities, self.authorities = self.authorities or set(), None
        if len(authorities) > 1:
            starts = " and ".join(f"dfs://{one}/" for one in sorted(authorities))
            raise ValueError(f"a list of URLs names another cluster or snapshot than its first: {starts}; open each apart")


listed = _Listed()
