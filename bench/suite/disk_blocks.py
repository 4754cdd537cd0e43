"""Gives a cluster of disks.py many sealed blocks, by writing the formats of dfs-minion/src/format.rs directly."""

import functools
import os
import re
import shutil
import struct
import time
from collections.abc import Sequence

from suite.disk_cluster import MASTERS, Cluster
from suite.harness import require
from suite.large_cluster import run

FILE = "planted"
# No master allocates this id or later ones during a run.
FIRST_BLOCK = 1 << 40 | 1 << 32
PIECE_BYTES = 65536
IMAGE_HEADER_BYTES = 13
CRC_TABLE = [functools.reduce(lambda c, _: c >> 1 ^ 0x82F63B78 * (c & 1), range(8), byte) for byte in range(256)]


def crc(data: bytes) -> int:
    """CRC-32C. It covers only headers and rows, so Python is fast enough."""
    state = 0xFFFFFFFF
    for byte in data:
        state = CRC_TABLE[state & 255 ^ byte] ^ state >> 8
    return state ^ 0xFFFFFFFF


def checked(data: bytes, salt: bytes = b"") -> bytes:
    return data + struct.pack("<I", crc(salt + data))


@functools.cache
def zeros(size: int) -> tuple[bytes, int]:
    return bytes(size), crc(bytes(size))


def varints(*numbers: int) -> bytes:
    encoded = bytearray()
    for number in numbers:
        while number > 127:
            encoded.append(number & 127 | 128)
            number >>= 7
        encoded.append(number)
    return bytes(encoded)


def fields(row: bytes) -> list[int]:
    encoded = re.findall(rb"[\x80-\xff]*[\x00-\x7f]", row)
    return [sum((byte & 127) << 7 * at for at, byte in enumerate(one)) for one in encoded]


def with_blocks(image: bytes, inode: int, length: int, holders: Sequence[Sequence[int]]) -> bytes:
    """A backup's image, in which the sparse file `inode` consists of the new blocks."""
    rows, at, count = {}, IMAGE_HEADER_BYTES, len(holders)
    while image[at : at + 2] != b"\0\0":
        key_bytes, value_bytes = struct.unpack_from("<HI", image, at)
        middle = at + 6 + key_bytes
        rows[image[at + 6 : middle]] = image[middle : middle + value_bytes]
        at = middle + value_bytes
    key = struct.pack(">cQ", b"I", inode)
    stamp_bytes = 4 * (rows[key][0] > 127)
    file, totals = fields(rows[key][stamp_bytes:]), fields(rows[b"Ct"])
    require(file[0] == 3, f"the row of an inode has version {file[0]}, and disk_blocks.py writes version 3")
    # The stored bytes, the kind of content, the generation and the number of extents.
    file[7], file[-7], generation, file[-5] = count * length, 2, file[-6], count
    totals[2:4] = totals[2] + count * length, totals[3] + count
    rows[key], rows[b"Ct"] = rows[key][:stamp_bytes] + varints(*file), varints(*totals)
    for n, minions in enumerate(holders):
        block, replicas = FIRST_BLOCK + n, [field for minion in minions for field in (minion, 1)]
        rows[struct.pack(">cQ", b"B", block)] = varints(2, 1, len(minions), *replicas, 1, 1, length, length, 0, 1, 0, 0)
        rows[struct.pack(">cQIQ", b"E", inode, generation, n * length)] = varints(1, length, block, 0)
        rows[struct.pack(">cQIQIQ", b"U", block, 0, inode, generation, n * length)] = varints(1, length)
    body = b"".join(struct.pack("<HI", len(key), len(row)) + key + row for key, row in sorted(rows.items()))
    return checked(image[:IMAGE_HEADER_BYTES] + body + struct.pack("<HQ", 0, len(rows)))


def block_file(filesystem: bytes, inode: int, n: int, length: int) -> bytes:
    """Block `n` of the file. Its zeros are stored, because reading holes would cost the disk nothing."""
    salt, offsets = struct.pack("<Q", FIRST_BLOCK + n), range(0, length, PIECE_BYTES)
    parts = [checked(struct.pack("<8sH6x16sQQq4x", b"dfsblock", 1, filesystem, FIRST_BLOCK + n, 1, int(time.time())))]
    for piece, at in enumerate(offsets):
        payload, checksum = zeros(min(PIECE_BYTES, length - at))
        header = struct.pack("<4sIIIQQQII12x", b"dfsp", len(payload), at, 0, inode, n * length + at, piece, 0, checksum)
        parts += checked(header, salt), payload
    index = struct.pack(f"<{len(offsets)}I", *offsets)
    trailer = struct.pack("<8sH2xIII36x", b"dfsfoot.", 1, len(offsets), length, crc(index))
    return b"".join([*parts, index, checked(trailer, salt)])


def plant(cluster: Cluster, length: int, holders: Sequence[Sequence[int]]) -> None:
    """Gives a new cluster the file FILE, whose block n has `length` zeros and lies on the minions `holders[n]`.

    The masters run afterwards, and the minions do not. The block files have bare ids as names, and alternate
    between the disks of a minion.
    """
    cluster.start_masters(1)
    cluster.start_minions()
    file, backup, master = cluster.mount() / FILE, cluster.memory / "backup", cluster.memory / "master-1"
    file.touch()
    os.truncate(file, len(holders) * length)
    inode = file.stat().st_ino
    cluster.unmount()
    run("dfs", "backup", "--master", MASTERS, backup)
    for name in reversed(list(cluster.daemons)):
        cluster.stop(name)
    backup.write_bytes(with_blocks(backup.read_bytes(), inode, length, holders))
    for folder in [master, *cluster.folder.glob("*/dfs/keepsake")]:
        shutil.rmtree(folder)
    run("dfs", "restore", "--discard-newer", "--data", master, backup)
    marker = (cluster.disks[1][0].data / "marker").read_text().split()
    filesystem = bytes.fromhex(marker[marker.index("filesystem") + 1])[::-1]
    for n, minions in enumerate(holders):
        content = block_file(filesystem, inode, n, length)
        for disks in (cluster.disks[minion] for minion in minions):
            (disks[n % len(disks)].data / f"blocks/{FIRST_BLOCK + n:016x}").write_bytes(content)
    cluster.start_masters()


def evict(cluster: Cluster, n: int) -> None:
    """Removes the planted replicas of block `n` from the minions' page cache."""
    for disks in cluster.disks.values():
        for path in (disks[n % len(disks)].data / "blocks").glob(f"{FIRST_BLOCK + n:016x}*"):
            with path.open("rb") as replica:
                os.posix_fadvise(replica.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
