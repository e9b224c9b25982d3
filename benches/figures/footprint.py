"""The section `memory`: resident memory per key."""

import argparse
import concurrent.futures
import time

from figures import tell
from servers import columns, newest_peers, settle, side_by_side
from table import Table
from writes import KEY_BYTES, same_size, write

KEYS, VALUE_BYTES = 1_000_000, 32
# Whether the keys of a row expire.
CASES = {"without TTL": False, "with TTL": True}
# Time for a server to finish rehashing and to release buffers.
REST_SECONDS = 2


def memory(options: argparse.Namespace) -> list[Table]:
    """The growth of the resident set per key, without the bytes of key and value."""
    beside, keys = newest_peers(), KEYS // options.share
    overhead = Table("Resident bytes per key beyond key and value", ("keys",), columns(beside), "{:.1f}")
    for turn in range(options.rounds):
        tell(options, turn, None, "memory")
        for case, has_deadline in CASES.items():
            # No time is measured, so all servers are filled at once. On an interrupt they end before the pool does.
            with concurrent.futures.ThreadPoolExecutor() as pool, side_by_side(options.binary, beside) as servers:
                for server in servers:
                    settle(server)
                empty = [server.resident() for server in servers]
                commands = same_size(VALUE_BYTES, has_deadline)
                for writing in [pool.submit(write, server, keys, commands) for server in servers]:
                    writing.result()
                time.sleep(REST_SECONDS / options.share)
                for server, before in zip(servers, empty, strict=True):
                    settle(server)
                    overhead.add((case,), server, (server.resident() - before) / keys - KEY_BYTES - VALUE_BYTES)
    return [overhead]
