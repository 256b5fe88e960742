"""An S3 store that the pods of the test cluster reach."""

import socket
import socketserver
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from testkit.processes import program, run
from testkit.stores import S3Store

from cluster import ROUTER

PORT = 9000
ENDPOINT = f"http://{ROUTER}:{PORT}"


def forward(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 20):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


class Relay(socketserver.BaseRequestHandler):
    """Passes a connection on to the fixture, which listens only on loopback."""

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", PORT)) as fixture:
            threading.Thread(target=forward, args=(self.request, fixture), daemon=True).start()
            forward(fixture, self.request)


class Store:
    """The bucket `data`, until `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        self.server = S3Store(cleanup, directory, PORT)
        self.options = self.server.options | {"endpoint": ENDPOINT}
        relay = socketserver.ThreadingTCPServer((ROUTER, PORT), Relay)
        relay.daemon_threads = True
        cleanup.enter_context(relay)
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        cleanup.callback(relay.shutdown)

    def flags(self, *, keys: bool) -> list[str]:
        """Returns the options of the store as flags."""
        return [f"--option={key}={value}" for key, value in self.options.items() if keys or "access_key" not in key]

    def fs(self, *words: object) -> str:
        return run(program("millpond"), "fs", *words, *self.flags(keys=True))

    def take_reads(self) -> int:
        """Returns the number of reads of objects since the last call."""
        return self.server.take_requests()["gets"]
