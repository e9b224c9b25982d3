"""Seeded synthetic cache traces, so that hit ratios can be measured without downloads."""

import array
import itertools
import random
from collections.abc import Sequence

from traces import Trace

REQUESTS, OBJECTS = 60_000, 30_000
# The exponent of the Zipf distribution.
SKEW = 0.9
# Value sizes are log-uniform between these bounds.
SMALLEST, LARGEST = 32, 2_048
# A scan reads SCAN_KEYS new keys once, at the end of every SCAN_PERIOD requests.
SCAN_KEYS, SCAN_PERIOD = 2_000, 10_000


def synthetic(seed: int, share: int) -> dict[str, Trace]:
    """The workloads by name, with `share` times fewer requests."""
    draw = random.Random(seed)
    weights = list(itertools.accumulate(rank**-SKEW for rank in range(1, OBJECTS + 1)))
    zipf = draw.choices(range(OBJECTS), cum_weights=weights, k=REQUESTS // share)
    scans = [OBJECTS + at if at % SCAN_PERIOD >= SCAN_PERIOD - SCAN_KEYS else key for at, key in enumerate(zipf)]
    return {"synthetic: Zipf": with_sizes(zipf, draw), "synthetic: Zipf with scans": with_sizes(scans, draw)}


def with_sizes(keys: Sequence[int], draw: random.Random) -> Trace:
    """Gives each key one value size."""
    sizes = {key: int(SMALLEST * (LARGEST / SMALLEST) ** draw.random()) for key in dict.fromkeys(keys)}
    return array.array("I", keys), array.array("I", (sizes[key] for key in keys))
