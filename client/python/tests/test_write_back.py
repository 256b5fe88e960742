"""Checkpoints on a mount with write-back."""

import json
from contextlib import ExitStack
from pathlib import Path

import millpond
import pytest
from scripts import run_python, write_script
from servers import LakeCluster
from testkit.processes import frozen

CHECKPOINT = """
    import sys
    import torch, torch.distributed as dist, torch.distributed.checkpoint as dcp
    from torch.distributed.tensor import Shard, distribute_tensor, init_device_mesh
    import millpond.torch

    def weights():
        return torch.arange(6_000_000.0).reshape(2000, -1)

    def save(rank, url, meeting):
        dist.init_process_group("gloo", f"file://{meeting}", rank=rank, world_size=2)
        state = {"weight": distribute_tensor(weights(), init_device_mesh("cpu", (2,)), [Shard(0)])}
        dcp.save(state, storage_writer=millpond.torch.CheckpointWriter(url))
        dist.destroy_process_group()

    if sys.argv[1] == "save":
        torch.multiprocessing.start_processes(save, tuple(sys.argv[2:]), 2, start_method="fork")
    else:
        state = {"weight": torch.zeros_like(weights())}
        dcp.load(state, storage_reader=millpond.torch.CheckpointReader(sys.argv[2]))
        assert torch.equal(state["weight"], weights())
"""


@pytest.mark.long
def test_two_ranks_save_while_the_store_is_down_and_another_client_restores(tmp_path: Path) -> None:
    pytest.importorskip("torch")
    with ExitStack() as cleanup:
        cluster = LakeCluster(cleanup, tmp_path, nodes=3)
        cluster.millpond("mounts", "update", "/data", "--option=write_back=2+1")
        script, url = write_script(tmp_path, CHECKPOINT), f"{cluster.url}/run/step-1"
        # Nodes need one listing of the mount from before the outage.
        millpond.disconnect()
        millpond.write(f"{cluster.url}/config", b"{}")
        cluster.millpond("write-back", "flush", "/data")
        with frozen(cluster.store):
            run_python(script, "save", url, tmp_path / "meeting", GLOO_SOCKET_IFNAME="lo")
            run_python(script, "load", url)
            [log] = json.loads(cluster.millpond("write-back", "status", "--json"))
            assert log["bytes"] > 24_000_000

        cluster.millpond("write-back", "flush", "/data", "--timeout=2m")
        stored, options = cluster.in_store(url)
        names = millpond.listdir(stored, options=options)
        assert names == [".metadata", "__0_0.distcp", "__1_0.distcp"]
        (downloaded := tmp_path / "downloaded").mkdir()
        for name in names:
            (downloaded / name).write_bytes(cluster.read_from_store(f"{url}/{name}"))
        run_python(script, "load", downloaded)
