"""The REST API: its description, rights and errors. `Api` checks each answer against the description."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest
from openapi_spec_validator import validate
from testkit.processes import wait_until

from api import DASHBOARD, Api
from cluster import WebCluster

PUBLIC = ["cluster", "nodes", "mounts", "ring", "openapi.json"]
FOR_VIEWERS = ["jobs", "jobs/1", "pins", "usage", "write-back", "cached?path=/data/train", "browse?path=/data"]
FOR_VIEWERS += ["pinned-loads", "stores", "history", "graphs", "clients"]
# An operator gets an error for each of these, too, so that none changes the cluster.
FOR_OPERATORS = ["jobs", "jobs/99/cancel", "jobs/99/retry", "nodes/99/cordon", "nodes/99/uncordon", "nodes/99/drain"]


def statuses(api: Api, method: str, routes: list[str]) -> set[int]:
    return {api.call(method, route).status for route in routes}


def test_the_description_is_valid_and_has_all_routes(empty: WebCluster) -> None:
    document = empty.api().get("openapi.json")
    validate(document)
    routes = re.findall(r'\.route\(\s*"(.*?)"', (DASHBOARD.parent / "src/web.rs").read_text())
    assert {re.sub(r"\{id\}/\w+", "{id}/{action}", path) for path in document["paths"]} == set(routes)


def test_the_coordinator_serves_the_present_files(empty: WebCluster) -> None:
    for file in (path for kind in ("html", "css", "js", "svg") for path in DASHBOARD.rglob(f"*.{kind}")):
        answer = empty.api().fetch("GET", f"/{file.relative_to(DASHBOARD)}")
        assert answer.text == file.read_text(), f"list {file.name} in src/web/assets.rs, and build the coordinator"
        assert "default-src 'self'" in answer.headers["Content-Security-Policy"]
    assert [empty.api().fetch("GET", path).status for path in ("/../Cargo.toml", "/lib", "/metrics")] == [404, 404, 200]


@pytest.mark.parametrize("size", ["empty", "small", pytest.param("large", marks=pytest.mark.long)])
def test_answers_match_the_description(request: pytest.FixtureRequest, size: str) -> None:
    api = request.getfixturevalue(size).api()
    assert statuses(api, "GET", ["session", *PUBLIC]) == {200}
    assert statuses(api, "GET", FOR_VIEWERS) == ({200, 404} if size == "empty" else {200})
    assert sum(node["share"] for node in api.get("ring")["nodes"]) == pytest.approx(0 if size == "empty" else 1)


@pytest.mark.parametrize(
    ("role", "look", "change"),
    [
        (None, {200}, {401}),
        ("viewer", {200}, {403}),
        ("client", {403}, {403}),
        ("node", {403}, {403}),
        ("operator", {200}, {400, 404}),
    ],
)
def test_each_role_has_the_rights_of_the_command_line(
    small: WebCluster, role: str | None, look: set[int], change: set[int]
) -> None:
    api = small.api(role)
    assert statuses(api, "GET", PUBLIC) == {200}
    assert statuses(api, "GET", FOR_VIEWERS) == look
    assert statuses(api, "POST", FOR_OPERATORS) == change
    if look == {200}:
        assert api.get("session") == {"may_inspect": True, "may_change": role == "operator"}


def test_a_wrong_token_gives_no_rights(small: WebCluster) -> None:
    token = small.token("operator")
    secret = token.split(".")[2]
    for wrong, status in (("nonsense", 401), (token.replace(secret, secret[::-1]), 403)):
        api = Api(small.admins[0], wrong)
        assert statuses(api, "GET", FOR_VIEWERS) == statuses(api, "POST", FOR_OPERATORS) == {status}
        assert api.call("GET", "session").headers["WWW-Authenticate"] == "Bearer"


@pytest.mark.parametrize(
    "headers", [{"Host": "cache.example"}, {"Host": "localhost.example"}, {"Forwarded": "for=unknown"}]
)
def test_a_request_for_another_host_needs_a_token(small: WebCluster, headers: dict[str, str]) -> None:
    api = Api(small.admins[0], headers=headers)
    assert api.get("session") == {"may_inspect": False, "may_change": False}
    assert statuses(api, "GET", FOR_VIEWERS) == statuses(api, "POST", FOR_OPERATORS) == {401}
    api.token = small.token("viewer")
    assert statuses(api, "GET", FOR_VIEWERS) == {200}


def test_no_answer_has_a_secret(small: WebCluster) -> None:
    secrets = re.findall(r"(?:access_key_id|secret_access_key)=(\S+)", (small.dir / "store/log").read_text())
    assert len(secrets) == 2
    secrets.append(small.token("operator").split(".")[2])
    for route in PUBLIC + FOR_VIEWERS:
        answer = small.api("operator").call("GET", route)
        assert not any(secret in answer.text for secret in secrets), route
        assert "Access-Control-Allow-Origin" not in answer.headers


def test_wrong_requests_name_their_fault(small: WebCluster) -> None:
    load = {"kind": "load", "paths": ["/data"]}
    cases: list[tuple[str, object, int, str]] = [
        ("GET browse", None, 400, "/api/v1/browse?path="),
        ("GET browse?path=/data&offset=10001", None, 400, "at most 10000"),
        ("GET browse?path=/data/missing", None, 404, "missing"),
        ("POST jobs", b"{", 400, "not valid"),
        ("POST jobs", b"\xff", 400, "not valid"),
        ("POST jobs", b" " * ((256 << 10) + 1), 413, "limit"),
        ("POST jobs", {"kind": "load"}, 400, "names no path"),
        ("POST jobs", load | {"kind": "melt"}, 400, "melt"),
        ("POST jobs", load | {"metadataonly": True}, 400, "metadataonly"),
        ("POST jobs", load | {"paths": ["/data/../etc"]}, 400, ".."),
        ("POST jobs", load | {"paths": [f"/data/{n}" for n in range(65)]}, 400, "64 paths"),
        ("POST jobs", load | {"paths": ["/elsewhere"]}, 404, "in no mount"),
        ("POST jobs", load | {"max_rate": 0}, 400, "above 0"),
        ("POST jobs", load | {"kind": "free"}, 409, "is pinned"),
        ("POST jobs/1/retry", None, 400, "nothing has failed"),
        ("POST jobs/1/pause", None, 404, "no such path"),
        ("POST nodes/one/drain", None, 400, "node-<number>"),
        ("GET jobs/0", None, 400, "number of a job"),
        ("GET jobs/%ff", None, 400, "UTF-8"),
        ("POST nodes/%ff/drain", None, 400, "UTF-8"),
        ("GET cached", None, 400, "name a path"),
        ("GET cached?path=data", None, 400, "start with /"),
        ("GET cached?path=/data&max_files=-1", None, 400, "whole number"),
        ("GET cached?path=/data/typo", None, 404, "/data/typo"),
        ("GET nodes/1/drain", None, 405, "another method"),
        ("GET nothing", None, 404, "no such path"),
    ]
    for request, body, status, reason in cases:
        method, route = request.split()
        answer = small.api("operator").call(method, route, body)
        assert answer.status == status and reason in answer.json["error"], f"{request}: {answer.status} {answer.text}"


def test_a_measurement_stops_at_its_limit(small: WebCluster) -> None:
    report = small.api().get("cached?path=/data&max_files=3")
    assert (report["files"], report["complete"]) == (3, False)


def test_a_follower_answers_like_the_leader_and_reports_its_loss(cleanup: ExitStack, tmp_path: Path) -> None:
    cluster = WebCluster(cleanup, tmp_path, coordinators=3, patience=1)
    cluster.start_nodes("a")
    cluster.add_directory("/data", {"train/file": 1000})
    [leader] = (member["address"] for member in cluster.api().get("cluster")["coordinators"] if member["leads"])
    follower, other = (index for index, address in enumerate(cluster.addresses) if address != leader)
    operator, viewer = cluster.api("operator", follower), cluster.api("viewer", follower)
    # A follower learns of a new token a moment after the leader.
    wait_until(lambda: viewer.call("GET", "session").status == 200)

    answer = operator.call("POST", "jobs", {"kind": "load", "paths": ["/data"]})
    assert (answer.status, answer.headers["Location"]) == (201, "/api/v1/jobs/1")
    wait_until(lambda: viewer.get("jobs/1")["state"] == "done")
    assert viewer.get("cached?path=/data")["cached_percent"] == 100
    for api in (viewer, cluster.api(None, follower)):
        assert statuses(api, "GET", PUBLIC + FOR_VIEWERS) == {200}
    assert statuses(viewer, "POST", FOR_OPERATORS) == {403}
    assert operator.post("nodes/node-1/cordon")["state"] == "draining"
    assert operator.post("nodes/1/uncordon")["heartbeat_age_ms"] is not None

    for index in (cluster.addresses.index(leader), other):
        cluster.coordinators[index].child.kill()
    wait_until(lambda: "No coordinator leads" in viewer.fetch("GET", "/api/v1/cluster").text)
    assert statuses(viewer, "GET", PUBLIC) == {200}
    assert viewer.call("GET", "jobs").status == 503
