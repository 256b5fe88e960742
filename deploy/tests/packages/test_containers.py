"""The image, built by Podman, and the compose file, run by Docker Compose on Podman.

The tests have no registry. A Debian root stands in for the base image, and programs from Debian and conda-forge for the
images of the store and of Prometheus. The programs of Millpond are those of the tar.gz. Grafana is not started.
"""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from testkit.processes import require

from checks import check_dev, check_notices, finish_reader, start_reader
from machine import REPOSITORY, Machine

pytestmark = pytest.mark.long

COMPOSE = (
    "DOCKER_HOST=unix:///run/podman/podman.sock HOST_MOUNT=/srv/millpond NODE_MEMORY=192m "
    "docker-compose --progress quiet -f /src/deploy/compose.yaml -f /src/deploy/compose/host-mount.yaml"
)
UP = f"{COMPOSE} up --detach --wait mount prometheus"
VERIFY = f"{COMPOSE} exec -T --user 10001 --workdir /mnt/data mount sha256sum --quiet -c SHA256SUMS"
SERVERS = [f"{role}-{n}" for role in ("node", "coordinator") for n in (1, 2, 3)]

BUILD = """
tar -C /roots/base-image -c . | podman import - base
mkdir /programs
tar -C /programs --strip-components=2 --wildcards -xzf /packages/*.tar.gz '*/bin/millpond*'
mv /programs/{millpond-,}coordinator
mv /programs/{millpond-,}cache-node
tar -C /programs --strip-components=4 --wildcards -xzf /packages/*.tar.gz '*/THIRD-PARTY-NOTICES'
cd /src
podman build --network none -f deploy/Containerfile -t millpond:0.10.0 \
    --build-arg BASE_IMAGE=localhost/base --build-context programs=/programs --build-context notices=/programs .
"""

STAND_IN = """
FROM localhost/base
RUN apt-get install -y --no-install-recommends wget && install -d -o nobody /prometheus
COPY weed prometheus /usr/bin/
"""


@pytest.fixture(scope="module")
def host(packages: Path) -> Iterator[Machine]:
    """A host with Podman and the image."""
    with ExitStack() as cleanup:
        host = Machine(cleanup, "server", packages, systemd=True)
        host.run(BUILD)
        yield host


@pytest.fixture(scope="module")
def cluster(host: Machine) -> Machine:
    """The host, after `docker compose up`."""
    for program in ("docker-compose", "weed", "prometheus"):
        require(program)
        shutil.copy(shutil.which(program) or program, host.path("/usr/local/bin"))
    images = {name: service["image"] for name, service in services(host).items()}
    for name, last_lines in (("store", ""), ("prometheus", 'USER nobody\nENTRYPOINT ["prometheus"]')):
        host.path("/tmp/Containerfile").write_text(STAND_IN + last_lines)
        host.run(f"podman build --layers --network none -f /tmp/Containerfile -t {images[name]} /usr/local/bin")
    host.run("systemctl start podman.socket")
    up = host.attempt(UP)
    assert up.returncode == 0, up.stderr + host.run(f"{COMPOSE} logs --tail 8 2>&1")
    return host


def services(host: Machine) -> Any:
    return json.loads(host.run(f"{COMPOSE} config --format json"))["services"]


def inspect(host: Machine, service: str) -> Any:
    return json.loads(host.run(f"podman inspect millpond-{service}-1"))[0]


def test_the_files_name_the_present_versions() -> None:
    def first(pattern: str, file: str) -> str:
        return str(re.findall(pattern, (REPOSITORY / file).read_text())[0])

    assert first(r"=rust:([\d.]+)", "deploy/Containerfile") == first('channel = "(.*)"', "rust-toolchain.toml")
    assert first(r"rust:([\d.]+)", ".github/workflows/ci.yml") == first('channel = "(.*)"', "rust-toolchain.toml")
    assert first(r":-millpond:(.*)}", "deploy/compose.yaml") == first('\nversion = "(.*)"', "Cargo.toml")


def test_the_image_runs_as_an_ordinary_user_and_has_certificates(host: Machine) -> None:
    run = "podman run --rm --network none --cap-drop ALL millpond:0.10.0"
    assert host.run(f"{run} id") == "uid=10001(millpond) gid=10001(millpond) groups=10001(millpond)"
    host.run(f"{run} grep -q CERTIFICATE /etc/ssl/certs/ca-certificates.crt")
    check_notices(host.run(f"{run} cat /usr/local/share/doc/millpond/THIRD-PARTY-NOTICES"))
    assert 'data_dir = "/var/lib/millpond/coordinator"' in host.run(f"{run} coordinator --print-config")
    # Without the right to mount, it reads through the library.
    few_files = "--ufs file:///usr/share/common-licenses"
    host.run(f"{run} millpond dev --once {few_files}")
    may_mount = "--user 0 --device /dev/fuse --cap-add SYS_ADMIN"
    check_dev(host, f"podman run --rm --network none {may_mount} millpond:0.10.0 millpond", few_files)


def test_the_sample_data_is_read_through_the_nodes_and_prometheus_sees_all(cluster: Machine) -> None:
    cluster.run(VERIFY)
    query = "wget -qO- 'http://127.0.0.1:9090/api/v1/query?query={}' | grep '\"{}\"]'"
    cluster.wait_for(query.format("sum(up)", 7))
    cluster.wait_for(query.format("count(sum by (instance) (millpond_node_cached_bytes) > 0)", 3))
    cluster.run("wget -qO- http://127.0.0.1:7001/ | grep -i millpond")


def test_servers_have_no_rights_and_stay_within_their_memory(cluster: Machine) -> None:
    # Each node gets twice the blocks that its memory tier holds.
    large = "/var/lib/containers/large"
    cluster.run(f"head -c 400M /dev/urandom >{large}; cp {large} /srv/millpond/data")
    cluster.run(f"dd if=/srv/millpond/data/large iflag=direct bs=4M | cmp - {large}; rm /srv/millpond/data/large")
    for name in SERVERS:
        container = inspect(cluster, name)
        assert (container["RestartCount"], container["State"]["OOMKilled"]) == (0, False), name
        status = cluster.run(f"cat /proc/{container['State']['Pid']}/status")
        assert re.search(r"Uid:\t10001\t.*NSpid:\t\d+\t1\n.*CapBnd:\t0+\n.*NoNewPrivs:\t1", status, re.DOTALL), status
    assert cluster.run(f"{COMPOSE} logs").count(" memory=64MiB ") == 3


def test_a_file_stays_open_on_the_host_while_the_process_of_the_mount_is_killed(cluster: Machine) -> None:
    cluster.run("cp /srv/millpond/data/shards/0.bin /tmp/original")
    start_reader(cluster, "/srv/millpond/data/shards/0.bin")
    cluster.run(f"kill -9 $(pgrep --parent {inspect(cluster, 'mount')['State']['Pid']})")
    finish_reader(cluster, "/tmp/original")


def test_all_stop_cleanly_and_come_back_with_their_state(cluster: Machine) -> None:
    cluster.run(f"echo kept >/srv/millpond/data/note; {COMPOSE} stop")
    for name in ["mount", *SERVERS]:
        assert inspect(cluster, name)["State"]["ExitCode"] == 0, name
    assert not cluster.succeeds("grep ^millpond: /proc/mounts")

    cluster.run(f"{COMPOSE} down; {UP}; {VERIFY}")
    assert cluster.run("cat /srv/millpond/data/note") == "kept"
    status = json.loads(cluster.run(f"{COMPOSE} exec -T coordinator-2 millpond status --json"))
    assert (len(status["coordinators"]), len(status["nodes"])) == (3, 3), status
