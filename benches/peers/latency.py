"""The section `latency`: how long GET takes at half load."""

import argparse
import pathlib
import subprocess
import tempfile

import load
from figures import tell
from servers import Server, alone, columns, settle, started
from servers import peers as all_peers
from table import Table

SOURCE = pathlib.Path(__file__).resolve().parent / "paced.rs"
KEYS, SIZE = 1_000_000, 64
# Requests by which the rate of full load is found.
REQUESTS = 300_000
SECONDS = 10
PERCENTILES = ("p50", "p99", "p99.9", "longest")


def latency(options: argparse.Namespace) -> list[Table]:
    """Percentiles of GET, at the same rate for all servers."""
    keys = KEYS // options.share
    with tempfile.TemporaryDirectory(prefix="ringfort-paced-") as directory:
        paced = build_paced(directory)
        rate = half_load(keys, REQUESTS // options.share)
        table = Table(f"Latency of GET at {rate:,} requests/s, in us", ("percentile",), columns(), "{:.0f}")
        for turn in range(options.rounds):
            for starting in alone(options.binary):
                with starting as server:
                    tell(options, turn, server, f"GET, {rate:,} requests/s")
                    server.fill(keys, SIZE)
                    settle(server)
                    for percentile, figure in zip(PERCENTILES, measure(paced, server, rate, keys), strict=True):
                        table.add((percentile,), server, figure)
    return [table]


def build_paced(directory: str) -> str:
    """The program that sends GET at a steady rate."""
    paced = f"{directory}/paced"
    subprocess.run(["rustc", "--edition", "2024", "-O", "-o", paced, SOURCE], check=True)
    return paced


def half_load(keys: int, requests: int) -> int:
    """Half of the requests per second that redis-benchmark gets out of the first peer."""
    with started(all_peers()[0]) as server:
        server.fill(keys, SIZE)
        [sample] = load.run(server, requests, "-t", "get", "-r", str(keys))
    return round(sample.rate / 2_000) * 1_000


def measure(
    paced: str,
    server: Server,
    rate: int,
    keys: int,
    *flags: str,
    clients: int = load.CLIENTS,
    seconds: int = SECONDS,
) -> list[float]:
    """The percentiles, in microseconds since requests were due."""
    numbers = map(str, (server.port, clients, rate, seconds, keys, SIZE))
    done = subprocess.run([paced, *flags, *numbers], capture_output=True, text=True)
    if done.returncode != 0:
        raise load.Failure(f"{server.name}: {done.stderr.strip()}")
    return [float(figure) for figure in done.stdout.splitlines()[0].split()]
