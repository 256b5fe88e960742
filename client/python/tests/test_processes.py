"""Forks, threads, signals, and servers that fail."""

import errno
import logging
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import millpond
import pytest
from scripts import MIB, noise, run_python, write_script
from servers import LakeCluster
from testkit.processes import free_ports, frozen, wait_until

FORKS = """
    import glob, multiprocessing, os, sys, threading, warnings, zlib
    import millpond

    def read(url):
        return zlib.crc32(millpond.read(url))

    def read_forever(url):
        while True:
            millpond.read(url, options=options)

    if __name__ == "__main__":
        warnings.simplefilter("ignore", DeprecationWarning)
        url, forks = sys.argv[1], int(sys.argv[2])
        data = millpond.read(f"{url}/file")
        # Little memory and the network keep the client's threads busy.
        options = millpond.Options(memory="8MiB", local_socket=False)
        threading.Thread(target=read_forever, args=[f"{url}/file"], daemon=True).start()
        reader, writer = millpond.open(f"{url}/file", "rb"), millpond.open(f"{url}/written", "wb")
        reader.read(10)
        writer.write(b"by the parent")
        for _ in range(forks):
            if (child := os.fork()) == 0:
                assert reader.read() == data[10:]
                sys.exit()
            assert os.waitpid(child, 0)[1] == 0
        assert not millpond.exists(f"{url}/written", options=options)
        writer.close()
        assert reader.read() == data[10:]
        for method in ("spawn", "forkserver"):
            with multiprocessing.get_context(method).Pool(1) as pool:
                assert pool.apply(read, [f"{url}/file"]) == zlib.crc32(data)
        assert len(glob.glob(f"{os.environ['TMPDIR']}/millpond-*-state")) == 1
"""


def test_children_read_while_their_parent_is_busy(url: str, tmp_path: Path, is_quick: bool) -> None:
    millpond.write(f"{url}/file", noise(6 * MIB))
    abandoned = tmp_path / "millpond-python-of-a-killed-program.temporary-state"
    users_own = tmp_path / "millpond-python-examples"
    for directory in (abandoned, users_own):
        directory.mkdir()
        os.utime(directory, (0, 0))
    run_python(write_script(tmp_path, FORKS), url, 3 if is_quick else 100, TMPDIR=str(tmp_path))
    assert not abandoned.exists()
    assert users_own.exists()
    assert millpond.read(f"{url}/written") == b"by the parent"


def test_many_threads_read_and_write_at_once(url: str) -> None:
    def write_and_read(number: int) -> bool:
        with millpond.open(f"{url}/dir/{number}", "wb") as file:
            file.write(noise(100_000, number))
        return millpond.read(f"{url}/dir/{number}") == noise(100_000, number)

    with ThreadPoolExecutor(16) as threads:
        assert all(threads.map(write_and_read, range(48)))


def test_directories_are_made_by_many_at_once(url: str) -> None:
    paths = [f"{url}/{round}/a/b/{number % 2}/{number}" for round in range(5) for number in range(8)]
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(millpond.makedirs, paths))
    assert all(map(millpond.exists, paths))


WAITS = """
    import asyncio, signal, sys, threading, time
    import fsspec, millpond

    # A shell makes its background jobs ignore this signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    url = sys.argv[1]
    millpond.configure(timeout="10min", metadata="strict")
    fs, file = fsspec.filesystem("millpond"), millpond.open(f"{url}/file", "rb")

    def announce():
        # This thread runs only while the waiting one does not hold the GIL.
        time.sleep(0.2)
        print("waiting", flush=True)

    def write():
        with millpond.open(f"{url}/new", "wb") as file:
            file.write(b"new")

    print("ready", flush=True)
    input()
    calls = [file.read, write, lambda: millpond.listdir(url), lambda: millpond.load(url), lambda: fs.ls(url)]
    for call in [*calls, lambda: millpond.write(f"{url}/whole", b""), lambda: asyncio.run(fs._cat_file(f"{url}/file"))]:
        try:
            threading.Thread(target=announce).start()
            call()
        except KeyboardInterrupt:
            print("interrupted", flush=True)
    print("done", flush=True)
    input()
    print(len(file.read()))
"""


def test_ctrl_c_ends_any_call_and_other_threads_run_meanwhile(cluster: LakeCluster, url: str, tmp_path: Path) -> None:
    cluster.write_to_store(f"{url}/file", noise(MIB))
    command = [sys.executable, str(write_script(tmp_path, WAITS)), url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as child:
        try:
            assert child.stdout.readline() == "ready\n"
            with frozen(cluster.store):
                child.stdin.write("\n")
                for _ in range(7):
                    assert child.stdout.readline() == "waiting\n"
                    child.send_signal(signal.SIGINT)
                    assert child.stdout.readline() == "interrupted\n"
                assert child.stdout.readline() == "done\n"
            assert child.communicate("\n")[0] == f"{MIB}\n"
        finally:
            child.kill()
    assert not millpond.exists(f"{url}/new")


def test_a_silent_store_is_a_timeout_error(cluster: LakeCluster, url: str) -> None:
    options = millpond.Options(timeout=0.5)

    def answers_in_time() -> bool:
        with suppress(TimeoutError):
            return millpond.exists(url, options=options)
        return False

    # On a busy machine, a new client's first look-up can take longer than that.
    wait_until(answers_in_time)
    with frozen(cluster.store), pytest.raises(TimeoutError) as failure:
        millpond.read(f"{url}/file", options=options)
    assert failure.value.filename == f"{url}/file"


def test_an_absent_coordinator_is_a_connection_error() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with pytest.raises(ConnectionError, match=address):
        millpond.exists(f"millpond://{address}/data")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_reads_go_on_without_nodes_and_workers_start_without_a_coordinator(own_cluster: LakeCluster) -> None:
    file, data = f"{own_cluster.url}/file", noise(12 * MIB)
    millpond.write(file, data)
    with millpond.open(file, "rb") as opened:
        assert opened.read(MIB) == data[:MIB]
        own_cluster.nodes[0].child.kill()
        own_cluster.nodes[1].stop()
        own_cluster.coordinators[0].child.kill()
        assert opened.read() == data[MIB:]
    if (child := os.fork()) == 0:
        try:
            os._exit(millpond.read(file) != data)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0


def test_calls_with_other_options_need_no_coordinator(own_cluster: LakeCluster, tmp_path: Path) -> None:
    millpond.write(file := f"{own_cluster.url}/file", b"found")
    assert millpond.read(file, options=millpond.Options(nodes_only=True)) == b"found"
    own_cluster.coordinators[0].child.kill()
    for node in own_cluster.nodes:
        node.child.kill()
    assert millpond.read(file, options=millpond.Options(timeout=20)) == b"found"
    by_name = file.replace("127.0.0.1", "localhost")
    assert millpond.read(by_name, options=millpond.Options(state_dir=tmp_path / "state")) == b"found"


@pytest.mark.parametrize("flags", [("--disk-capacity=0",), ("--disk-capacity=1GiB", "--encrypt-disks")], ids=str)
def test_nodes_without_plain_files_serve_copies(tmp_path: Path, flags: tuple[str, ...]) -> None:
    with ExitStack() as cleanup:
        cluster = LakeCluster(cleanup, tmp_path, 1, flags)
        millpond.write(file := f"{cluster.url}/file", data := noise(5 * MIB))
        millpond.load(file)
        cluster.store.take_requests()
        assert millpond.view(file, 7) == data[7:]
        assert cluster.store.take_requests()["gets"] == 0


@pytest.mark.parametrize("transport", ["quic", "tcp"])
def test_blocks_come_through_the_network_with_a_token(
    cluster: LakeCluster, url: str, tmp_path: Path, transport: str
) -> None:
    (token := tmp_path / "token").write_text(cluster.millpond("token", "create", "--role=client"))
    millpond.write(f"{url}/file", data := noise(9 * MIB))
    millpond.load(url)
    options = millpond.Options(
        token_file=token, local_socket=False, transport=transport, nodes_only=True, memory="8MiB"
    )
    before = millpond.stats()
    assert millpond.read(f"{url}/file", options=options) == data
    assert millpond.stats().nodes - before.nodes == len(data)


def test_variables_name_the_cluster(cluster: LakeCluster, url: str, tmp_path: Path) -> None:
    millpond.write(f"{url}/file", b"found")
    paths = url.replace(cluster.address, ""), cluster.in_store(url)[0]
    script = write_script(tmp_path, f"import millpond\nprint([millpond.read(path + '/file') for path in {paths}])")
    assert run_python(script, MILLPOND_COORDINATOR=cluster.address) == "[b'found', b'found']\n"


def test_a_store_that_the_cluster_lacks_is_read_directly_with_a_warning(
    cluster: LakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    options = millpond.Options(coordinator=cluster.address, store=cluster.store.options)
    with caplog.at_level(logging.WARNING, "millpond"):
        millpond.write("millpond+s3://data/lakeside/file", b"direct", options=options)
        wait_until(lambda: millpond.exists("millpond+s3://data/lakeside", options=options) and caplog.messages)
    assert "the cluster has no mount of s3://data/" in caplog.text
    assert not millpond.exists(f"{cluster.url}/side/file")
    assert cluster.store.options["secret_access_key"] not in repr(options)


def test_wrong_keys_of_a_store_are_a_permission_error(cluster: LakeCluster) -> None:
    options = millpond.Options(store={**cluster.store.options, "secret_access_key": "wrong"})
    with pytest.raises(PermissionError) as failure:
        millpond.read("millpond+s3://data/lake/file", options=options)
    assert failure.value.errno == errno.EACCES


def test_a_snapshot_among_the_options_of_a_store_is_refused() -> None:
    with pytest.raises(ValueError, match="millpond mounts add"):
        millpond.Options(store={"snapshot": "v1"})


LATER_CALLS = """
    import multiprocessing, os, sys
    import millpond

    def read(url, **options):
        return millpond.read(url, options=millpond.Options(**options))

    if __name__ == "__main__":
        url, token, state = sys.argv[1:]
        by_name = url.replace("127.0.0.1", "localhost")
        read(url, token_file=token)
        read(url, token_file=token, label="phase=eval")
        read(by_name, token_file=token, nodes_only=True)
        read(url, token_file=token, state_dir=state)
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            pool.apply(read, [by_name], {"token_file": token, "label": "worker"})
        os.remove(token)
        print(read(url, token_file=token, timeout=9))
"""


def test_a_program_needs_its_token_only_once(cluster: LakeCluster, url: str, tmp_path: Path) -> None:
    millpond.write(file := f"{url}/file", b"found")
    text = cluster.millpond("token", "create", "--role=client", "--uses=1")
    (token := tmp_path / "token").write_text(text)
    script = write_script(tmp_path, LATER_CALLS)
    assert run_python(script, file, token, tmp_path / "state") == "b'found'\n"
    # Another program has no part in that identity.
    token.write_text(text)
    run_python("-c", f"import millpond; millpond.read({file!r})", status=1, MILLPOND_TOKEN_FILE=str(token))


@pytest.mark.long
def test_the_identity_of_one_cluster_does_not_lead_there_from_another(
    cluster: LakeCluster, own_cluster: LakeCluster, tmp_path: Path
) -> None:
    for number, each in enumerate((cluster, own_cluster)):
        (token := tmp_path / str(number)).write_text(each.millpond("token", "create", "--role=client"))
        assert millpond.exists(each.url, options=millpond.Options(token_file=token))
    with pytest.raises(OSError, match=own_cluster.address):
        millpond.exists(own_cluster.url, options=millpond.Options(token_file=tmp_path / "0"))


MEMORY = """
    import sys, time
    import millpond

    def bytes_in_memory(label):
        before = millpond.stats().memory
        with millpond.open(sys.argv[1], "rb", options=millpond.Options(label=label, local_socket=False)) as file:
            while file.read(1 << 20):
                pass
        return millpond.stats().memory - before

    millpond.configure(memory="32MiB")
    labels = "abcdef"
    list(map(bytes_in_memory, labels))
    print(sum(map(bytes_in_memory, labels)))
    # The only options that read get most of the memory.
    deadline = time.monotonic() + 20
    while bytes_in_memory("a") < 8 << 20:
        assert time.monotonic() < deadline
"""


def test_all_options_share_one_memory_limit(url: str, tmp_path: Path) -> None:
    millpond.write(f"{url}/file", noise(8 * MIB))
    assert int(run_python(write_script(tmp_path, MEMORY), f"{url}/file")) <= 32 * MIB
