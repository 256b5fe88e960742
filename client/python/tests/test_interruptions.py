"""A file is replaced only by one that its writer has finished."""

import _thread
import asyncio
import contextlib
import gc
import gzip
import io
import json
import pickle
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import millpond
import pytest
from processes import wait_until
from scripts import MIB, run_python, write_script


@pytest.fixture
def file(url: str) -> str:
    millpond.write(f"{url}/file", b"old")
    return f"{url}/file"


def stored(file: str) -> bytes:
    return millpond.read(file, options=millpond.Options(metadata="strict"))


def fail() -> str:
    raise SystemExit(143)


class Unpicklable:
    def __reduce__(self) -> str:
        return fail()


def in_with_block(file: str, then: Callable[[], object]) -> None:
    with millpond.open(file, "w") as opened:
        opened.write("new")
        then()


def in_text_wrapper(file: str, then: Callable[[], object]) -> None:
    with io.TextIOWrapper(millpond.open(file, "wb")) as opened:
        opened.write("new")
        then()


def in_gzip(file: str, then: Callable[[], object]) -> None:
    with contextlib.closing(millpond.open(file, "wb")) as opened, gzip.open(opened, "wb") as packed:
        packed.write(b"new")
        then()


def in_tar(file: str, then: Callable[[], object]) -> None:
    with contextlib.closing(millpond.open(file, "wb")) as opened, tarfile.open(fileobj=opened, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("new"))
        then()


def in_zip(file: str, then: Callable[[], object]) -> None:
    with contextlib.closing(millpond.open(file, "wb")) as opened, zipfile.ZipFile(opened, "w") as archive:
        archive.writestr("new", "new")
        then()


def never_closed(file: str, then: Callable[[], object]) -> None:
    opened = millpond.open(file, "w")
    opened.write("new")
    then()


def never_named(file: str, then: Callable[[], object]) -> None:
    millpond.open(file, "w").write(str(then()))


def in_generator(file: str, then: Callable[[], object]) -> None:
    millpond.open(file, "w").writelines(str(part()) for part in (str, then))


def in_json(file: str, then: Callable[[], object]) -> None:
    json.dump(["new", then], millpond.open(file, "w"), default=lambda part: part())


WAYS = [in_with_block, in_text_wrapper, in_gzip, in_tar, in_zip, never_closed, never_named, in_generator, in_json]


@pytest.mark.parametrize("write", WAYS)
def test_only_a_finished_file_is_stored(file: str, write: Callable[[str, Callable[[], object]], None]) -> None:
    with contextlib.suppress(SystemExit):
        write(file, fail)
    with pytest.raises(SystemExit):
        write(file, fail)
    try:
        write(file, fail)
    except SystemExit as error:
        status = error.code
    gc.collect()
    assert (status, stored(file)) == (143, b"old")
    write(file, lambda: "new")
    assert stored(file) != b"old"


def test_a_file_that_compiled_code_drops_after_an_exception_is_not_stored(file: str) -> None:
    with pytest.raises(SystemExit):
        pickle.dump([bytes(2 * MIB), Unpicklable()], millpond.open(file, "wb"))
    assert stored(file) == b"old"


def test_a_thread_of_a_compiled_library_can_close_a_file(file: str) -> None:
    opened = millpond.open(file, "wb")
    opened.write(b"new")
    _thread.start_new_thread(opened.close, ())
    wait_until(lambda: stored(file) == b"new")


def test_a_file_can_be_saved_in_the_handler_of_an_exception(file: str) -> None:
    try:
        fail()
    except SystemExit:
        in_text_wrapper(file, str)
    assert stored(file) == b"new"


def test_a_file_that_is_closed_after_an_exception_is_named_in_the_log(
    file: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(SystemExit):
        in_text_wrapper(file, fail)
    assert f"{file} is not stored: its writer was interrupted by SystemExit" in caplog.text


@pytest.mark.parametrize("program", ["save(sys.exit)", "file = save(int); sys.exit(143)"])
def test_a_file_that_is_open_when_the_program_exits_early_is_not_stored(
    file: str, tmp_path: Path, program: str
) -> None:
    source = f"""
        import sys, millpond
        def save(then):
            file = millpond.open({file!r}, "w")
            file.write("new")
            then(143)
            return file
        {program}
    """
    run_python(write_script(tmp_path, source), status=143)
    assert stored(file) == b"old"


def test_a_log_is_stored_after_an_exception(file: str) -> None:
    def write() -> None:
        with millpond.open(file, "a") as log:
            log.write(" and new")
            fail()

    with pytest.raises(SystemExit):
        write()
    assert stored(file) == b"old and new"


@pytest.mark.parametrize("mode", ["wb", "r+b", "ab"])
def test_overlapping_writers_of_one_path_do_not_mix(file: str, mode: str) -> None:
    with millpond.open(file, "wb") as first:
        first.write(b"1" * 2 * MIB)
        with millpond.open(file, mode) as second:
            second.write(b"2")
        assert stored(file) == {"wb": b"2", "r+b": b"2ld", "ab": b"old2"}[mode]
        first.write(b"1")
    assert stored(file) == b"1" * (2 * MIB + 1)


def test_files_of_fsspec_are_not_stored_after_an_exception(file: str) -> None:
    fsspec = pytest.importorskip("fsspec")
    fs = fsspec.filesystem("millpond")

    def write(open_file: Callable[..., contextlib.AbstractContextManager[io.TextIOBase]], **how: str) -> None:
        with open_file(file, "wt", **how) as opened:
            opened.write("new")
            fail()

    async def write_async() -> None:
        opened = await fs.open_async(file, "wb")
        try:
            await opened.write(b"new")
            raise ValueError("no more rows")
        finally:
            await opened.close()

    for open_file in (fs.open, fsspec.open):
        for how in ({}, {"compression": "gzip"}, {"compression": "zip"}):
            with pytest.raises(SystemExit):
                write(open_file, **how)
    with pytest.raises(ValueError, match="no more rows"):
        asyncio.run(write_async())
    gc.collect()
    assert stored(file) == b"old"
