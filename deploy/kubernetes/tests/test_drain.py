"""The end of a cache node that gets SIGTERM, as from the kubelet, and cannot hand all its blocks over."""

import json
import random
from contextlib import ExitStack
from pathlib import Path

import pytest
from processes import Process, run

from control_plane import program


@pytest.mark.parametrize(
    ("flags", "peer_lives", "logged"),
    [
        pytest.param(["--drain-rate=1KiB", "--drain-timeout=1s"], True, "--drain-timeout is over", id="slow"),
        pytest.param([], False, "no other node takes blocks", id="unanswered"),
    ],
)
def test_a_node_leaves_in_order(flags: list[str], peer_lives: bool, logged: str, tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store/file").write_bytes(random.randbytes(200 << 16))
    common = ["--data-dir=data", "--listen=127.0.0.1:0", "--admin=none"]
    with ExitStack() as cleanup:
        # A dead node stays in the view, as when the coordinators are stopped with the nodes.
        settings = ["--block-size=64KiB", "--death-timeout=1h"]
        address = Process(cleanup, tmp_path / "c", program("coordinator"), *common, *settings).ready()["listen"]
        node = [program("cache-node"), *common, f"--join={address}", "--memory=64MiB", "--local-socket=off"]
        leaving = Process(cleanup, tmp_path / "leaving", *node, "--drain-on-exit", *flags)
        leaving.ready()
        peer = Process(cleanup, tmp_path / "peer", *node)
        peer.ready()
        store = (tmp_path / "store").as_uri()
        run(program("millpond"), "mounts", "add", "/data", store, f"--coordinator={address}")
        run(program("millpond"), "load", "/data", "--wait", f"--coordinator={address}")
        if not peer_lives:
            peer.child.kill()
        leaving.child.terminate()
        assert leaving.child.wait(90) == 0
        assert logged in leaving.log.read_text()
        nodes = json.loads(run(program("millpond"), "node", "ls", "--json", f"--coordinator={address}"))
        assert nodes[0]["state"] == "left"
