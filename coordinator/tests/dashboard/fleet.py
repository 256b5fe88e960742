"""Simulated cache nodes and clients, which make the gRPC calls of real ones to a real coordinator."""

import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from testkit.processes import run, wait_until

from cluster import HOSTILE, WebCluster

GIB = 1 << 30
CLIENTS = 300


class Fleet:
    """Nodes that hold no data. They answer each measurement as if it had stopped at its limit of files."""

    def __init__(self, cluster: WebCluster, size: int) -> None:
        self.size, self.stopped = size, threading.Event()
        self.messages, services = grpc.protos_and_services("control.proto")
        channel = cluster.cleanup.enter_context(
            grpc.insecure_channel(cluster.addresses[0], [("grpc.enable_http_proxy", 0)])
        )
        self.control, self.cache = services.ControlStub(channel), services.CacheStub(channel)
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", cluster.dir / "node.key")
        self.csr = run("openssl", "req", "-new", "-subj", "/CN=node", *key)
        # The ports are held, so that the addresses of the nodes are those of no other program.
        sockets = [cluster.cleanup.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(size)]
        with ThreadPoolExecutor(100) as pool:
            list(pool.map(self.join, [held.getsockname()[1] for held in sockets]))
        wait_until(lambda: cluster.api().get("cluster")["serving_nodes"] == size)
        for number in range(1, CLIENTS + 1):
            key_of_reads = {"reads": {"mount": 1, "prefix": f"/data/set-{number}"}}
            self.report_usage({"client": f"job=train-{number}"}, key_of_reads, number)
        worker = threading.Thread(target=self.answer_measurements)
        worker.start()
        cluster.cleanup.callback(worker.join)
        cluster.cleanup.callback(self.stopped.set)

    def join(self, port: int) -> None:
        request = self.messages.JoinRequest(
            addr=f"127.0.0.1:{port}",
            zone=f"rack-{port % 5}",
            capacity=4000 * GIB,
            incarnation=1,
            csr_pem=self.csr,
            data_dir_id=str(port).encode(),
        )
        node = self.control.Join(request, timeout=60).node_id
        stats = self.messages.NodeStats(
            memory_used=node * GIB,
            memory_capacity=256 * GIB,
            disk_used=17 * node * GIB,
            disk_capacity=4000 * GIB,
            memory_hits=node,
            misses=3,
            served_bytes=node * GIB,
            disks_not_read=int(node % 25 == 0),
        )
        heartbeat = self.messages.HeartbeatRequest(node_id=node, incarnation=1, stats=stats, release="0.1.0")
        self.control.Heartbeat(heartbeat, timeout=60)
        self.report_usage({"node": node}, "served", node)

    def report_usage(self, reporter: object, key: object, gib: int) -> None:
        usage = {"reads": gib, "read_bytes": gib * GIB, "node_disk_bytes": gib * GIB, "wait_us": gib * 10**6}
        session = hash(str(reporter)) % 2**63
        report = {"reporter": reporter, "session": session, "number": 1, "period_ms": 1000, "growth": [[key, usage]]}
        self.exchange(self.cache.ReportUsage, report)

    def exchange(self, call: Any, value: object) -> Any:
        return json.loads(call(self.messages.Document(json=json.dumps(value).encode()), timeout=60).json)

    def answer_measurements(self) -> None:
        version, results, pages = None, list[object](), list[object]()
        while not self.stopped.is_set():
            report = {"node": 1, "version": version, "jobs": [], "measuring": [], "measured": results}
            work = self.exchange(self.cache.ExchangeWork, report | {"browsing": [], "browsed": pages})
            version = work["order"]["version"] if work["order"] else version
            results = [[number, {"Ok": self.measure(**query)}] for number, query in work["measure"]]
            entries = [{"name": "data", "kind": "directory", "cached": self.measure("/data", 1000)}]
            pages = [[number, {"Ok": {"entries": entries}}] for number, _ in work["browse"]]

    def measure(self, path: str, max_files: int | None) -> object:
        return {
            "path": path,
            "files": max_files or 0,
            "bytes": 4 * self.size * GIB,
            "cached_bytes": self.size * GIB,
            "disk_bytes": self.size * GIB,
            "cached_percent": 25,
            "nodes": [{"node": node + 1, "memory_bytes": 0, "disk_bytes": GIB} for node in range(self.size)],
            "silent_nodes": [7],
            "failures": [{"path": f"{path}/{HOSTILE}", "reason": HOSTILE}],
            "complete": False,
        }
