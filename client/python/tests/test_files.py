"""Open files, whole files and directories."""

import array
import errno
import gc
import io
import mmap
import os
import pickle
import random
import stat
from pathlib import Path

import millpond
import pytest
from scripts import MIB, noise, run_python, write_script
from servers import LakeCluster
from testkit.processes import wait_until


@pytest.mark.parametrize("size", [0, 1, 65_537, MIB, 9 * MIB + 3])
def test_every_way_of_reading_gives_the_bytes_in_the_store(cluster: LakeCluster, url: str, size: int) -> None:
    data, file = noise(size), f"{url}/file"
    cluster.write_to_store(file, data)
    ranges = [(0, size), (size, 5), (size + 9, 1)]
    numbers = random.Random(size)
    ranges += [(numbers.randrange(size + 1), numbers.randrange(size + 1)) for _ in range(4)]
    for _state in ("cold", "cached"):
        for offset, length in ranges:
            expected, buffer = data[offset : offset + length], bytearray(length)
            assert millpond.read(file, offset, length) == expected
            assert millpond.view(file, offset, length) == expected
            assert buffer[: millpond.readinto(file, buffer, offset)] == expected
            with millpond.open(file, "rb") as opened:
                opened.seek(offset)
                assert opened.read(length) == expected
                assert opened.read() == data[offset + length :]
        millpond.load(file)
        millpond.disconnect()


@pytest.mark.parametrize("mode", ["w+b", "r+b", "a+b"])
def test_random_calls_do_the_same_as_on_a_local_file(url: str, tmp_path: Path, mode: str) -> None:
    numbers, paths = random.Random(7), (f"{url}/file", tmp_path / "file")
    for path in paths:
        millpond.write(path, noise(300_000))
    with millpond.open(paths[0], mode) as ours, open(paths[1], mode) as theirs:
        for step in range(150):
            size = numbers.choice([1, 100, 70_000, 600_000])
            call, argument = numbers.choice(
                [("read", size), ("write", noise(size, step)), ("seek", numbers.randrange(MIB)), ("truncate", size)]
            )
            # The position of a buffered file after an append depends on the size of its buffer.
            results = [(getattr(file, call)(argument), file.flush(), file.seek(file.tell())) for file in (ours, theirs)]
            assert results[0] == results[1], (step, call)
    assert millpond.read(paths[0]) == paths[1].read_bytes()


def test_text_files_have_encodings_and_line_endings(directory: str) -> None:
    file = f"{directory}/naïve 100%?#[1].txt"
    with millpond.open(file, "w", encoding="utf-16", newline="\r\n") as opened:
        opened.write("één\ntwee\n")
    with millpond.open(file, "a", encoding="utf-16") as opened:
        opened.write("drie")
    with millpond.open(file, encoding="utf-16") as opened:
        assert list(opened) == ["één\n", "twee\n", "drie"]
    assert millpond.listdir(directory) == ["naïve 100%?#[1].txt"]


def test_any_writable_buffer_can_be_read_into(url: str) -> None:
    millpond.write(f"{url}/file", data := noise(4096))
    growing = bytearray(4096)
    for buffer in (growing, array.array("d", bytes(4096)), mmap.mmap(-1, 4096), memoryview(bytearray(5000))[4:4100]):
        assert millpond.readinto(f"{url}/file", buffer) == 4096
        assert bytes(buffer) == data
    # It is not borrowed any more.
    growing.append(1)
    with pytest.raises(TypeError, match="read-only"):
        millpond.readinto(f"{url}/file", b"constant")
    with pytest.raises(BufferError, match="contiguous"):
        millpond.readinto(f"{url}/file", memoryview(growing)[::2])


def mapped_block_files(cluster: LakeCluster) -> int:
    return Path("/proc/self/maps").read_text().count(str(cluster.dir))


def test_a_view_maps_the_files_of_the_nodes_until_it_is_dropped(cluster: LakeCluster, url: str) -> None:
    file, data = f"{url}/file", noise(9 * MIB)
    millpond.write(file, data)
    millpond.load(file)
    # Nodes write their blocks to disk in the background.
    wait_until(lambda: not isinstance(millpond.view(file).obj, bytes))
    view = millpond.view(file, 100)[5:]
    assert view.readonly
    assert mapped_block_files(cluster) == 3
    millpond.remove(file)
    millpond.disconnect()
    assert view == data[105:]
    with pytest.raises(TypeError):
        type(view.obj)()
    del view
    gc.collect()
    assert mapped_block_files(cluster) == 0


def test_a_damaged_block_on_this_host_is_never_handed_out(own_cluster: LakeCluster) -> None:
    file, data = f"{own_cluster.url}/file", noise(2 * MIB)
    millpond.write(file, data)
    millpond.load(file)
    wait_until(lambda: not isinstance(millpond.view(file).obj, bytes))
    [block] = own_cluster.dir.glob("node-*/data/**/??/??/*.0")
    with block.open("r+b") as opened:
        opened.seek(MIB + 5)
        opened.write(bytes([data[MIB + 5] ^ 1]))
    millpond.disconnect()
    assert millpond.view(file) == data
    assert millpond.read(file) == data


def test_a_reader_keeps_its_version_and_a_whole_read_gets_the_new_one(cluster: LakeCluster, url: str) -> None:
    file = f"{url}/file"
    cluster.write_to_store(file, b"old")
    with millpond.open(file, "rb") as opened:
        cluster.write_to_store(file, b"newer", is_announced=False)
        assert millpond.read(file) == b"newer"
        with pytest.raises(OSError, match="changed in its store") as failure:
            opened.read()
    assert (failure.value.errno, failure.value.filename) == (errno.ESTALE, file)


def test_errors_are_those_of_python_and_name_the_url(url: str) -> None:
    millpond.write(f"{url}/dir/file", b"")
    cases = [
        (FileNotFoundError, f"{url}/none", millpond.read),
        (FileNotFoundError, f"{url}/none", lambda path: millpond.open(path, "r+")),
        (FileNotFoundError, f"{url}/none", millpond.remove),
        (FileNotFoundError, f"{url}/none", lambda path: millpond.read_many([f"{url}/dir/file", path])),
        (IsADirectoryError, f"{url}/dir", millpond.read),
        (IsADirectoryError, f"{url}/dir", lambda path: millpond.open(path, "w")),
        (IsADirectoryError, f"{url}/dir", lambda path: millpond.write(path, b"")),
        (NotADirectoryError, f"{url}/dir/file", millpond.listdir),
        (NotADirectoryError, f"{url}/dir/file/a/b", lambda path: millpond.write(path, b"")),
        (FileExistsError, f"{url}/dir/file", lambda path: millpond.open(path, "x")),
        (FileExistsError, f"{url}/dir", millpond.makedirs),
    ]
    for kind, path, call in cases:
        with pytest.raises(kind) as failure:
            call(path)
        assert failure.value.filename == path
    with pytest.raises(OSError, match="read-only") as refusal:
        millpond.write(f"{url}/new", b"", options=millpond.Options(read_only=True))
    assert refusal.value.errno == errno.EROFS


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"memory": "much"}, "option memory .* not a size"),
        ({"memory": 1}, "option memory .* at least 8MiB"),
        ({"timeout": -1}, "option timeout .* no duration"),
        ({"timeout": 1e18}, "option timeout .* no duration"),
        ({"transport": "udp"}, "neither quic nor tcp"),
    ],
)
def test_wrong_options_are_refused_at_once(options: dict[str, object], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        millpond.Options(**options)


def test_wrong_arguments_leave_a_file_as_it_is(url: str) -> None:
    millpond.write(file := f"{url}/file", b"kept")
    with pytest.raises(ValueError, match="invalid mode"):
        millpond.open(file, "rw")
    with pytest.raises(LookupError):
        millpond.open(file, "w", encoding="none")
    with pytest.raises(ValueError, match="negative"):
        millpond.read(file, -1)
    with pytest.raises(ValueError, match=r"write millpond\+s3://bucket/key"):
        millpond.read("s3://bucket/key")
    gc.collect()
    assert millpond.read(file) == b"kept"


@pytest.mark.parametrize("size", [10, 10 * MIB])
def test_an_exception_while_writing_keeps_the_old_file(cluster: LakeCluster, url: str, size: int) -> None:
    def fail_while_writing(path: str) -> None:
        with millpond.open(path, "wb") as opened:
            opened.write(bytes(size))
            raise KeyboardInterrupt

    millpond.write(f"{url}/old", b"old")
    for name in ("old", "new"):
        with pytest.raises(KeyboardInterrupt):
            fail_while_writing(f"{url}/{name}")
    assert millpond.listdir(url) == ["old"]
    millpond.disconnect()
    assert cluster.read_from_store(f"{url}/old") == b"old"
    assert millpond.listdir(url) == ["old"]


def test_a_new_file_can_be_read_once_it_is_closed(url: str) -> None:
    with millpond.open(f"{url}/file", "w"), pytest.raises(OSError, match="close it first"):
        millpond.read(f"{url}/file")
    assert millpond.read(f"{url}/file") == b""


def test_a_file_with_a_failed_write_is_not_stored(url: str) -> None:
    millpond.write(file := f"{url}/file", b"old")
    opened = millpond.open(file, "wb")
    opened.write(b"new")
    opened.seek(1 << 62)
    opened.write(b"beyond the limit of the store")
    with pytest.raises(OSError, match="large"):
        opened.close()
    assert opened.closed
    assert millpond.read(file) == b"old"


@pytest.mark.parametrize(("end", "status", "stored"), [("", 0, b"new"), ("1 / 0", 1, b"old")])
def test_a_file_left_open_is_stored_unless_the_program_crashes(
    url: str, tmp_path: Path, end: str, status: int, stored: bytes
) -> None:
    millpond.write(file := f"{url}/file", b"old")
    script = write_script(tmp_path, f"import millpond\nfile = millpond.open({file!r}, 'w')\nfile.write('new')\n{end}")
    (temporary := tmp_path / "tmp").mkdir()
    run_python(script, status=status, TMPDIR=str(temporary))
    assert millpond.read(file, options=millpond.Options(metadata="strict")) == stored
    assert list(temporary.iterdir()) == []


def test_directories_are_made_listed_renamed_and_removed(directory: str) -> None:
    assert not millpond.exists(f"{directory}/a")
    millpond.write(f"{directory}/a/b/file", b"123")
    millpond.makedirs(f"{directory}/a/empty")
    assert stat.S_ISDIR(millpond.stat(f"{directory}/a").st_mode)
    millpond.rename(f"{directory}/a", f"{directory}/z")
    assert millpond.listdir(f"{directory}/z/") == ["b", "empty"]
    assert millpond.stat(f"{directory}/z/empty/../b//file").st_size == 3
    millpond.remove(f"{directory}/z", recursive=True)
    assert millpond.listdir(directory) == []


def test_symbolic_links_of_a_local_store_are_followed(local_mount: tuple[str, Path]) -> None:
    url, directory = local_mount
    for name in ("hub/blobs", "hub/snapshot"):
        (directory / name).mkdir(parents=True)
    (directory / "hub/blobs/1").write_bytes(b"weights")
    links = {"snapshot/model": "../blobs/1", "main": "snapshot", "loop": "loop", "broken": "none", "out": "/etc/passwd"}
    for name, target in links.items():
        os.symlink(target, directory / "hub" / name)
    assert millpond.read(f"{url}/hub/main/model") == b"weights"
    assert millpond.read_many([f"{url}/hub/main/model"]) == [b"weights"]
    assert millpond.listdir(f"{url}/hub") == ["blobs", "main", "snapshot"]
    assert millpond.load(f"{url}/hub").files == 2
    with pytest.raises(OSError, match="Too many levels"):
        millpond.read(f"{url}/hub/loop")
    with pytest.raises(FileNotFoundError, match="absolute path"):
        millpond.read(f"{url}/hub/out")


def test_a_reader_can_be_pickled_and_says_where_it_is(url: str) -> None:
    millpond.write(f"{url}/file", b"0123456789")
    with millpond.open(f"{url}/file", "rb") as opened:
        opened.read(4)
        assert repr(opened) == f"<millpond file '{url}/file' mode='rb' at 4 of 10 bytes>"
        assert pickle.loads(pickle.dumps(opened)).read() == b"456789"
        with pytest.raises(io.UnsupportedOperation):
            opened.fileno()


def test_load_and_read_many_show_their_progress(
    cluster: LakeCluster, url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    paths = [f"{url}/{number:02}" for number in range(20)]
    for number, path in enumerate(paths):
        millpond.write(path, noise(1000, number))
    assert millpond.load(f"{url}/{{00..09}}", progress=True) == millpond.LoadSummary(10, 10_000, 10, 0)
    assert millpond.load(f"{url}/[!0]?").fetched_blocks == 10
    cluster.store.take_requests()
    assert millpond.read_many(reversed(paths), progress=True) == [noise(1000, number) for number in range(19, -1, -1)]
    assert cluster.store.take_requests()["gets"] == 0
    shown = capsys.readouterr().err
    assert "Loading: 100%" in shown
    assert "Reading: 100%" in shown
