"""An HTTP relay before the store, which holds or fails a chosen request."""

import threading
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

FAILURE = b"<Error><Code>InternalError</Code><Message>Chosen to fail</Message></Error>"
FRAMING_HEADERS = ("connection", "content-length", "transfer-encoding", "expect")


@dataclass(eq=False)
class Trap:
    """Catches the `nth` request from now on."""

    nth: int
    only_changes: bool
    # Whether the store gets the request before it is held or failed.
    is_after_effect: bool
    holds: bool
    fails: bool
    caught: Future[None] = field(default_factory=Future)
    released: threading.Event = field(default_factory=threading.Event)

    @property
    def is_holding(self) -> bool:
        return self.holds and self.caught.done()

    def hold(self) -> None:
        self.caught.set_result(None)
        if self.holds:
            self.released.wait()


class Relay(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, store_address: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.store_address = store_address
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        # Grows whenever the store may have changed.
        self.changes = 0
        # Fails all uploads of bytes, however often they are repeated.
        self.refuses_uploads = False
        self.traps: list[Trap] = []
        self.mutex = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def add_trap(self, trap: Trap) -> None:
        with self.mutex:
            self.traps.append(trap)

    def remove_traps(self) -> None:
        with self.mutex:
            while self.traps:
                self.traps.pop(0).released.set()

    def trap_for(self, is_change: bool) -> Trap | None:
        """Counts a request against the newest trap, and returns that if it is the chosen one."""
        with self.mutex:
            if not self.traps or (self.traps[-1].only_changes and not is_change):
                return None
            self.traps[-1].nth -= 1
            return self.traps[-1] if self.traps[-1].nth == 0 else None

    def close(self) -> None:
        self.remove_traps()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Relay

    def handle(self) -> None:
        self.store = HTTPConnection(self.server.store_address)
        # Clients are killed at any moment.
        with suppress(ConnectionError):
            super().handle()
        self.store.close()

    def relay(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionResetError
        if self.server.refuses_uploads and self.command == "PUT" and body:
            return self.fail()
        is_change = self.command not in ("GET", "HEAD")
        trap = self.server.trap_for(is_change)
        if trap and not trap.is_after_effect:
            trap.hold()
            if trap.fails:
                return self.fail()

        # The signature covers the header `Host`, so that stays as it is.
        headers = {name: value for name, value in self.headers.items() if name.lower() != "expect"}
        self.store.request(self.command, self.path, body or None, headers)
        response = self.store.getresponse()
        content = response.read()
        with self.server.mutex:
            self.server.changes += is_change

        if trap and trap.is_after_effect:
            trap.hold()
            if trap.fails:
                return self.fail()
        size = response.getheader("Content-Length", "0") if self.command == "HEAD" else str(len(content))
        kept = [(name, value) for name, value in response.getheaders() if name.lower() not in FRAMING_HEADERS]
        self.respond(response.status, [*kept, ("Content-Length", size)], content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def fail(self) -> None:
        self.respond(500, [("Content-Length", str(len(FAILURE)))], FAILURE)

    def respond(self, status: int, headers: list[tuple[str, str]], content: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)
