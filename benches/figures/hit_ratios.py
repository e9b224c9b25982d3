"""The section `hits`: hit ratios with too little memory, on synthetic workloads and on the traces of --trace."""

import argparse
import concurrent.futures
import contextlib

from figures import tell
from servers import OURS, Server, alone, columns, newest_peers
from table import Table
from traces import Trace, read, replay
from workloads import synthetic

# Memory for data, in percent of all keys and values of a workload. With much less, the cache would turn over within
# one tick of the peers' LRU clock, which would flatter Ringfort.
PERCENT = 30
LRU, LFU, S3FIFO = "allkeys-lru", "allkeys-lfu", "allkeys-s3fifo"


def hits(options: argparse.Namespace) -> list[Table]:
    """Each round has its own seed for the synthetic workloads."""
    table = Table("Hit ratio", ("workload", "policy"), columns(newest_peers()), "{:.3f}", more_is_better=True)
    traces = {f"trace: {path.name.split('.')[0]}": read(path) for path in options.trace}
    for turn in range(options.rounds):
        tell(options, turn, None, "hit ratios")
        replay_all(options, {**synthetic(turn, options.share), **traces}, table)
    return [table]


def replay_all(options: argparse.Namespace, workloads: dict[str, Trace], table: Table) -> None:
    """Replays all workloads at once, each on one server per policy: no time is measured."""
    # On an interrupt the servers end before the pool does, and the replays with them.
    beside = newest_peers()
    replays = len(workloads) * (2 * len(beside) + 3)
    with concurrent.futures.ThreadPoolExecutor(replays) as pool, contextlib.ExitStack() as stack:
        servers: dict[tuple[str, str, str], Server] = {}
        for workload in workloads:
            for policy in (LRU, LFU, S3FIFO):
                candidates = alone(options.binary, beside=beside)
                for starting in candidates[-1:] if policy == S3FIFO else candidates:
                    server = stack.enter_context(starting)
                    servers[workload, policy, server.name] = server
        ratios = {
            (workload, policy, name): pool.submit(replay, server, workloads[workload], PERCENT, policy, options.share)
            for (workload, policy, name), server in servers.items()
        }
        for (workload, policy, name), server in servers.items():
            table.add((workload, policy), server, ratios[workload, policy, name].result())
            # The peers have no S3-FIFO, so that row shows the better of their two policies.
            if policy == LFU and name != OURS:
                better = max(ratios[workload, each, name].result() for each in (LRU, LFU))
                table.add((workload, S3FIFO), server, better)
