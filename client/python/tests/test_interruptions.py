"""Written files are stored as on a local disk, except those that are known to be unfinished."""

import _thread
import asyncio
import contextlib
import errno
import gc
import gzip
import io
import json
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import fsspec
import millpond
import pytest
from scripts import MIB, run_python, write_script
from testkit.processes import wait_until

Then = Callable[[], object]


@pytest.fixture
def file(url: str) -> str:
    millpond.write(f"{url}/file", b"old")
    return f"{url}/file"


def stored(file: str) -> bytes | None:
    strict = millpond.Options(metadata="strict")
    return millpond.read(file, options=strict) if millpond.exists(file, options=strict) else None


def raising(error: BaseException) -> Then:
    def then() -> None:
        raise error

    return then


def in_with_block(file: str, then: Then) -> None:
    with millpond.open(file, "w") as opened:
        opened.write("new")
        then()


def in_text_wrapper(file: str, then: Then) -> None:
    with io.TextIOWrapper(millpond.open(file, "wb")) as opened:
        opened.write("new")
        then()


def in_gzip(file: str, then: Then) -> None:
    with gzip.open(millpond.open(file, "wb"), "wb") as packed:
        packed.write(b"new")
        then()


def in_tar(file: str, then: Then) -> None:
    with contextlib.closing(millpond.open(file, "wb")) as opened, tarfile.open(fileobj=opened, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("new"))
        then()


def in_zip(file: str, then: Then) -> None:
    with zipfile.ZipFile(millpond.open(file, "wb"), "w") as archive:
        archive.writestr("new", "new")
        then()


def in_exit_stack(file: str, then: Then) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback((opened := millpond.open(file, "w")).close)
        opened.write("new")
        then()


def in_fsspec(file: str, then: Then) -> None:
    with fsspec.open(file, "wt") as opened:
        opened.write("new")
        then()


def in_fsspec_gzip(file: str, then: Then) -> None:
    with fsspec.filesystem("millpond").open(file, "wt", compression="gzip") as opened:
        opened.write("new")
        then()


def in_async_block(file: str, then: Then) -> None:
    async def write() -> None:
        async with await fsspec.filesystem("millpond").open_async(file, "wb") as opened:
            await opened.write(b"new")
            then()

    asyncio.run(write())


BLOCKS = [in_with_block, in_text_wrapper, in_gzip, in_tar, in_zip, in_exit_stack, in_fsspec, in_async_block]


@pytest.mark.parametrize("write", [*BLOCKS, in_fsspec_gzip])
def test_a_block_that_fails_discards_its_file_with_a_warning(
    file: str, write: Callable[[str, Then], None], caplog: pytest.LogCaptureFixture
) -> None:
    for error in (ValueError(), SystemExit(143), SystemExit("why"), KeyboardInterrupt(), asyncio.CancelledError()):
        caplog.clear()
        with pytest.raises(type(error)):
            write(file, raising(error))
        assert f"{file} is not stored: its writer was interrupted by {type(error).__name__}" in caplog.text
    with pytest.raises(ZeroDivisionError):
        write(f"{file}-new", lambda: 1 / 0)
    gc.collect()
    assert (stored(file), stored(f"{file}-new")) == (b"old", None)


@pytest.mark.parametrize("write", BLOCKS)
def test_a_block_that_ends_without_a_failure_stores_its_file(url: str, write: Callable[[str, Then], None]) -> None:
    for number, error in enumerate((None, SystemExit(), SystemExit(0), GeneratorExit(), asyncio.CancelledError())):
        if not isinstance(error, asyncio.CancelledError):
            millpond.write(f"{url}/{number}", b"old")
        with pytest.raises(type(error)) if error else contextlib.nullcontext():
            write(f"{url}/{number}", raising(error) if error else str)
        assert stored(f"{url}/{number}") not in (None, b"", b"old"), repr(error)


def closed_in_handler(file: str, then: Then) -> None:
    opened = millpond.open(file, "w")
    try:
        opened.write("new")
        then()
    except ValueError:
        opened.close()
        raise


def closed_by_own_block(file: str, then: Then) -> None:
    with contextlib.ExitStack() as stack:
        opened = millpond.open(file, "w")
        stack.callback(lambda: opened.close())
        opened.write("new")
        then()


def written_in_handler(file: str, then: Then) -> None:
    try:
        then()
    finally:
        in_text_wrapper(file, str)


def written_by_library_at_end_of_block(file: str, then: Then) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback(fsspec.filesystem("millpond").write_text, file, "new")
        then()


def never_closed(file: str, then: Then) -> None:
    opened = millpond.open(file, "w")
    opened.write("new")
    then()


def left_in_a_cycle(file: str, then: Then) -> None:
    cycle: list[object] = [opened := millpond.open(file, "w")]
    cycle.append(cycle)
    opened.write("new")
    then()


@pytest.mark.parametrize(
    "write",
    [
        closed_in_handler,
        closed_by_own_block,
        written_in_handler,
        written_by_library_at_end_of_block,
        never_closed,
        left_in_a_cycle,
    ],
)
def test_an_exception_alone_discards_nothing(file: str, write: Callable[[str, Then], None]) -> None:
    with contextlib.suppress(ValueError):
        write(file, lambda: int("no number"))
    gc.collect()
    assert stored(file) == b"new"


def test_files_that_are_dropped_are_stored(file: str) -> None:
    async def write() -> None:
        await (await fsspec.filesystem("millpond").open_async(file, "wb")).write(b"new")

    json.dump([1], millpond.open(file, "w"))
    assert stored(file) == b"[1]"
    asyncio.run(write())
    assert stored(file) == b"new"


def test_a_thread_of_a_compiled_library_can_close_a_file(file: str) -> None:
    opened = millpond.open(file, "wb")
    opened.write(b"new")
    _thread.start_new_thread(opened.close, ())
    wait_until(lambda: stored(file) == b"new")


def test_a_log_is_stored_after_a_failure(file: str) -> None:
    with contextlib.suppress(ValueError), millpond.open(file, "a") as log:
        log.write(" and new")
        raise ValueError
    assert stored(file) == b"old and new"


@pytest.mark.parametrize("error", [SystemExit(0), GeneratorExit(), asyncio.CancelledError()], ids=repr)
def test_the_save_functions_store_all_or_nothing(url: str, file: str, error: BaseException) -> None:
    pytest.importorskip("torch")
    from millpond.torch import save

    class Interrupting:
        def __reduce__(self) -> str:
            raise error

    for path in (file, f"{url}/new"):
        with pytest.raises(type(error)):
            save([bytes(MIB), Interrupting()], path)
    assert (stored(file), stored(f"{url}/new")) == (b"old", None)


def test_a_cancelled_upload_of_fsspec_stores_nothing(url: str, tmp_path: Path) -> None:
    class Cancelling(fsspec.Callback):
        def call(self, *_: object) -> None:
            if self.value:
                raise asyncio.CancelledError

    (local := tmp_path / "local").write_bytes(bytes(9 * MIB))
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(fsspec.filesystem("millpond")._put_file(local, f"{url}/new", Cancelling()))
    assert stored(f"{url}/new") is None


def by_rename(file: str) -> None:
    millpond.write(f"{file}.tmp", b"new")
    millpond.rename(f"{file}.tmp", file)


LATER_SAVES = {
    "open": lambda file: in_with_block(file, str),
    "write": lambda file: millpond.write(file, b"new"),
    "other options": lambda file: millpond.write(file, b"new", options=millpond.Options(metadata="strict")),
    "rename": by_rename,
}


@pytest.mark.parametrize("save", LATER_SAVES)
@pytest.mark.parametrize("name", ["file", "new"])
def test_a_later_save_overtakes_open_files(
    url: str, file: str, name: str, save: str, caplog: pytest.LogCaptureFixture
) -> None:
    file = f"{url}/{name}"
    dropped, closed = millpond.open(file, "w"), millpond.open(file, "w")
    with millpond.open(file, "w") as in_block:
        for text in ("half", "x" * 2 * MIB):
            dropped.write(text), closed.write(text), in_block.write(text)
        LATER_SAVES[save](file)
    del dropped
    with pytest.raises(OSError, match="a later save") as failure:
        closed.close()
    assert failure.value.errno == errno.ESTALE
    assert caplog.text.count(f"{file} is not stored: a later save") == 3
    assert stored(file) == b"new"


def test_earlier_saves_failed_saves_and_logs_overtake_nothing(file: str) -> None:
    earlier = millpond.open(file, "w")
    with millpond.open(file, "w") as opened:
        opened.write("whole")
        earlier.close()
        with pytest.raises(ZeroDivisionError):
            in_with_block(file, lambda: 1 / 0)
        with millpond.open(file, "a") as log:
            log.write("line")
        millpond.write(f"{file}-other", b"")
    assert stored(file) == b"whole"


def test_an_open_file_takes_its_name_along(file: str) -> None:
    with millpond.open(file, "w") as opened:
        opened.write("first")
        opened.flush()
        millpond.rename(file, f"{file}.1")
        in_with_block(file, str)
    assert (stored(f"{file}.1"), stored(file)) == (b"first", b"new")


ENDING = """
    import atexit, gzip, logging, multiprocessing, sys, threading, time, warnings

    def save_last():
        with open(f"{url}/saved at exit", "w") as file:
            file.write("new")
        closed_at_exit.write("new")
        closed_at_exit.close()

    atexit.register(save_last)
    logging.basicConfig(stream=sys.stdout, format="%(message)s")
    import millpond
    millpond.intercept()
    url = sys.argv[1]

    def rows(name):
        with open(f"{url}/{name}", "w") as file:
            while True:
                file.write("new")
                yield

    def in_background(file):
        with file:
            file.write("half")
            halfway.release()
            time.sleep(300)

    def in_worker():
        global left
        left = open(f"{url}/left by worker", "w")
        left.write("new")

    warnings.simplefilter("ignore")
    worker = multiprocessing.get_context("fork").Process(target=in_worker)
    worker.start(), worker.join()

    closed_at_exit = open(f"{url}/closed at exit", "w")
    names = ("left", "new left", "attempts", "attempts")
    files = [open(f"{url}/{name}", "w") for name in names] + [gzip.open(f"{url}/new packed", "wt")]
    for file in files:
        file.write("half" if file is files[2] else "new")
    generators = [rows("generator"), rows("new generator")]
    list(map(next, generators))
    halfway = threading.Semaphore(0)
    for opener, name in ((open, "thread"), (open, "new thread"), (gzip.open, "packing thread")):
        threading.Thread(target=lambda: in_background(opener(f"{url}/{name}", "wt")), daemon=True).start()
        halfway.acquire()
    exec(sys.argv[2])
"""


@pytest.mark.parametrize(("end", "status"), [("", 0), ("sys.exit(3)", 3), ("1 / 0", 1)])
def test_the_end_of_a_program_stores_what_is_not_known_to_be_unfinished(
    url: str, tmp_path: Path, end: str, status: int
) -> None:
    kept = {"generator", "thread", "packing thread"} | ({"left", "attempts"} if status == 1 else set())
    replaced = {"saved at exit", "closed at exit", "left by worker", "left", "attempts"} - kept
    for name in kept | replaced:
        millpond.write(f"{url}/{name}", b"old")
    log = run_python(write_script(tmp_path, ENDING), url, end, status=status)
    assert {name: stored(f"{url}/{name}") for name in kept} == dict.fromkeys(kept, b"old")
    replaced |= {"new left", "new generator"}
    assert {name: stored(f"{url}/{name}") for name in replaced} == dict.fromkeys(replaced, b"new")
    assert gzip.decompress(stored(f"{url}/new packed")) == b"new"
    assert stored(f"{url}/new thread") is None
    warned = {line.removeprefix(f"{url}/").partition(" is not stored: ")[0] for line in log.splitlines()}
    assert warned == kept | {"new thread", "attempts"}
