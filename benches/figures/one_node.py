"""The sections `one`, `loops` and `writes`: throughput, latency and CPU time of a single node."""

import argparse

import load
from clients import cpu_per_new_key
from figures import rotated, tell
from servers import Server, columns, limit_memory, newest_peers, ringfort, settle, side_by_side
from table import Table
from writes import same_size, write

KEYS, VALUE_BYTES = 1_000_000, 64
# Requests of one test, by pipeline: up to a second of load.
REQUESTS = {1: 60_000, 16: 400_000, 64: 640_000}
COMMANDS = ("SET", "GET")
NEW_KEYS = 300_000
# The pipeline of `loops` and `writes`.
PIPELINE = 16


def one(options: argparse.Namespace) -> list[Table]:
    """redis-benchmark's SET and GET on existing keys."""
    beside = newest_peers()
    names = columns(beside)
    rate = Table("Requests per second, no pipeline", ("command",), names, "{:,.0f}", more_is_better=True)
    latency = Table("Median latency in ms, no pipeline", ("command",), names, "{:.3f}")
    cpu = Table("CPU time per request in us", ("command", "pipeline"), names, "{:.2f}")
    for turn in range(options.rounds):
        tell(options, turn, None, "one node")
        with side_by_side(options.binary, beside) as servers:
            fill(servers, options.share)
            for pipeline in REQUESTS:
                for command in COMMANDS:
                    for server in rotated(servers, turn):
                        sample = benchmark(server, command, pipeline, options.share)
                        cpu.add((command, str(pipeline)), server, sample.cpu)
                        if pipeline == 1:
                            rate.add((command,), server, sample.rate)
                            latency.add((command,), server, sample.latency)
    return [rate, latency, cpu]


def loops(options: argparse.Namespace) -> list[Table]:
    """Two event loops beside one."""
    names = ["one loop", "two loops"]
    cpu = Table(f"CPU time per request in us, pipeline {PIPELINE}", ("command",), names, "{:.2f}")
    for turn in range(options.rounds):
        tell(options, turn, None, "two event loops")
        with (
            ringfort(names[0], 1, options.binary, "--threads", "1") as single,
            ringfort(names[1], 1, options.binary, "--threads", "2") as double,
        ):
            fill([single, double], options.share)
            for command in COMMANDS:
                for server in rotated([single, double], turn):
                    cpu.add((command,), server, benchmark(server, command, PIPELINE, options.share).cpu)
    return [cpu]


def new_keys(options: argparse.Namespace) -> list[Table]:
    """SET of new keys on a fresh node, after FLUSHALL, and at the memory limit."""
    beside, count = newest_peers(), NEW_KEYS // options.share
    cpu = Table(f"CPU time per new key in us, pipeline {PIPELINE}", ("node",), columns(beside), "{:.2f}")
    first, second, third = (range(part * count, (part + 1) * count) for part in range(3))
    for turn in range(options.rounds):
        tell(options, turn, None, "new keys")
        with side_by_side(options.binary, beside) as started:
            servers = rotated(started, turn)
            for server in servers:
                cpu.add(("fresh",), server, cpu_per_new_key(server, first, PIPELINE))
            for server in servers:
                flush(server)
                cpu.add(("after FLUSHALL",), server, cpu_per_new_key(server, first, PIPELINE))
            for server in servers:
                limit_memory(server)
                # The first evictions do not show the steady state.
                cpu_per_new_key(server, second[: count // 2], PIPELINE)
                cpu.add(("at the memory limit",), server, cpu_per_new_key(server, third, PIPELINE))
    return [cpu]


def fill(servers: list[Server], share: int) -> None:
    for server in servers:
        write(server, KEYS // share, same_size(VALUE_BYTES, has_deadline=False))
    for server in servers:
        settle(server)


def flush(server: Server) -> None:
    with server.nodes[0].connect(timeout=60) as connection:
        if connection("FLUSHALL") != "OK":
            raise load.Failure(f"{server.name} refuses FLUSHALL")
    settle(server)


def benchmark(server: Server, command: str, pipeline: int, share: int) -> load.Sample:
    """One test of redis-benchmark on the keys that `fill` wrote."""
    data = "-r", str(KEYS // share), "-d", str(VALUE_BYTES)
    (sample,) = load.run(server, REQUESTS[pipeline] // share, "-t", command.lower(), "-P", str(pipeline), *data)
    return sample
