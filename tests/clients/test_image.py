"""The environment of the container image, given to an ordinary process."""

import runpy

import pytest

from nodes import ROOT, Cluster


@pytest.mark.parametrize(("variables", "save"), [([], b"3600 1 300 100 60 10000"), (["RINGFORT_SAVE="], b"")])
def test_a_new_cluster_saves_snapshots_unless_save_is_empty(variables, save):
    image = runpy.run_path(str(ROOT / "scripts/image"))["configuration"]("", "", "")
    with Cluster(0) as cluster:
        # The node's flags override the image's address and data directory.
        node = cluster.new()
        node.prefix = ["env", *image["config"]["Env"], *variables]
        cluster.start(node)
        with node.connect() as connection:
            assert connection("CONFIG", "GET", "save")[1] == save
