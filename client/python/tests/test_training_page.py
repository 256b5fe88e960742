"""The commands of docs/start/training.md, with the scripts in examples/, on a cluster over S3 and a real mount."""

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from testkit.cluster import Cluster
from testkit.processes import program, run

pytest.importorskip("torchvision")

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/start/training.md").read_text()
SECTIONS = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", PAGE, re.DOTALL | re.MULTILINE))


class Reader:
    """Types the commands of the page into a shell, with the bucket, the cluster and the mount point of the test."""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        self.directory = directory
        self.mount_point = directory / "mnt"
        self.followed: list[str] = []
        self.cluster = Cluster(cleanup, directory, "--heartbeat-interval=100ms", "--death-timeout=60s", patience=1)
        store = self.cluster.store.options
        credentials = (
            f"AWS_ENDPOINT_URL={store['endpoint']}",
            f"AWS_ACCESS_KEY_ID={store['access_key_id']}",
            f"AWS_SECRET_ACCESS_KEY={store['secret_access_key']}",
        )
        self.cluster.start_coordinators()
        self.cluster.start_node("--memory=128MiB", "--disk-capacity=1GiB", environment=credentials).ready()
        self.environment = (
            *credentials,
            f"MILLPOND_COORDINATOR={self.cluster.address}",
            f"PATH={program('millpond').parent}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        )
        (directory / "examples").symlink_to(ROOT / "examples")
        # This fails harmlessly if the test has reached the page's own umount.
        cleanup.callback(subprocess.run, [program("millpond"), "umount", self.mount_point], capture_output=True)

    def shell(self, script: str) -> str:
        for documented, real in {
            "s3://my-bucket": "s3://data",
            "/mnt/millpond": str(self.mount_point),
            "127.0.0.1:7000": self.cluster.address,
            "--background": f"--background --state-dir={self.directory}/state",
        }.items():
            script = script.replace(documented, real)
        return run("env", "-C", self.directory, *self.environment, "bash", "-ec", script)

    def follow(self, heading: str) -> str:
        """Runs the commands of one section, and returns their output."""
        self.followed.append(heading)
        return self.shell("\n".join(commands(heading)))


def commands(heading: str) -> list[str]:
    return re.findall(r"^\$ (.*)", SECTIONS[heading], re.MULTILINE)


@pytest.fixture
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    if not os.access("/dev/fuse", os.W_OK) and "MILLPOND_REQUIRE_FUSE" not in os.environ:
        pytest.skip("/dev/fuse cannot be used")
    with ExitStack() as cleanup:
        yield Reader(cleanup, tmp_path_factory.mktemp("page"))


@pytest.mark.long
def test_a_job_trains_and_resumes_without_a_download_from_the_bucket(reader: Reader) -> None:
    store = reader.cluster.store
    reader.follow("Put sample data into the bucket")
    reader.follow("Add the bucket")
    store.take_requests()
    assert "/images: 100 % cached" in reader.follow("Warm the cache")
    assert store.take_requests()["gets"] >= 257

    reader.follow("Mount the cluster")
    trained = reader.follow("Train")
    assert "256 images" in trained
    assert "loaded base.safetensors" in trained
    assert list(losses(trained)) == [1, 2]
    assert store.take_requests()["gets"] == 0

    # Like another host, a new mount has nothing in its own memory or in the page cache.
    reader.shell("millpond umount /mnt/millpond")
    reader.shell("\n".join(commands("Mount the cluster")))
    resumed = reader.follow("Save checkpoints, and resume")
    assert "resumed from epoch-0002.pt" in resumed
    assert list(losses(resumed)) == [3]
    # A model that had lost its weights would be back at the loss of the first epoch.
    assert losses(resumed)[3] < losses(trained)[2] < losses(trained)[1]
    assert resumed.endswith("\nepoch-0001.pt\nepoch-0002.pt\nepoch-0003.pt\n")
    assert store.take_requests()["gets"] == 0
    checkpoint = "checkpoints/run-1/epoch-0002.pt"
    reader.shell(f"millpond fs get s3://my-bucket/tutorial/{checkpoint} copy; cmp copy /mnt/millpond/{checkpoint}")

    watched = reader.follow("See whether the GPUs wait")
    assert re.search(r"memory +disk +peer +store +p99 +stalls", watched)
    assert "node memory" in watched
    metrics = (reader.mount_point / ".millpond" / "metrics").read_text()
    assert "millpond_fuse_stalls_total " in metrics
    assert "millpond_client_read_bytes_total{source=" in metrics

    reader.follow("Clean up")
    assert reader.followed == [heading for heading in SECTIONS if commands(heading)]


def losses(output: str) -> dict[int, float]:
    """Returns the loss of each epoch that the script has printed."""
    lines = re.findall(r"^epoch (\d+): loss ([\d.]+), waited for data \d+% of the time", output, re.MULTILINE)
    return {int(epoch): float(loss) for epoch, loss in lines}


def test_the_page_quotes_the_script_and_the_script_imports_nothing_of_millpond() -> None:
    script = (ROOT / "examples" / "train.py").read_text()
    assert not re.search(r"(import|from) millpond", script)
    script = re.sub(r"^ *#.*\n", "", script, flags=re.MULTILINE)
    quotes = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    assert quotes
    for quote in quotes:
        assert textwrap.indent(quote, "    ") in script
