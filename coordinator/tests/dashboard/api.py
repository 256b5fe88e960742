"""A client of the REST API that checks every answer against the `openapi.json` of its server."""

import json
import re
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from http.client import HTTPConnection, HTTPMessage
from pathlib import Path
from typing import Any

from jsonschema import Draft202012Validator

DASHBOARD = Path(__file__).parents[2] / "dashboard"


@dataclass
class Answer:
    status: int
    headers: HTTPMessage
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)


@dataclass
class Api:
    address: str
    token: str | None = None
    headers: dict[str, str] = field(default_factory=dict)

    def fetch(self, method: str, path: str, body: bytes | None = None) -> Answer:
        """Sends a request for any path of the server."""
        headers = self.headers | ({"Authorization": f"Bearer {self.token}"} if self.token else {})
        with closing(HTTPConnection(self.address, timeout=60)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return Answer(response.status, response.headers, response.read().decode())

    def call(self, method: str, route: str, body: object = None) -> Answer:
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        answer = self.fetch(method, f"/api/v1/{route}", encoded)
        assert answer.headers["Content-Type"] == "application/json", answer.text
        assert answer.status != 500, answer.text
        document = strict_document(self.address)
        schema = documented_schema(document, method, route, answer.status)
        Draft202012Validator(schema | {"components": document["components"]}).validate(answer.json)
        return answer

    def get(self, route: str) -> Any:
        answer = self.call("GET", route)
        assert answer.status == 200, answer.text
        return answer.json

    def post(self, route: str, body: object = None) -> Any:
        answer = self.call("POST", route, body)
        assert answer.status in (200, 201), answer.text
        return answer.json


@cache
def strict_document(address: str) -> Any:
    """Returns the description. It leaves room for the fields of later releases; here an undocumented one is a fault."""
    return json.loads(
        Api(address).fetch("GET", "/api/v1/openapi.json").text,
        object_hook=lambda schema: schema | {"additionalProperties": False} if "properties" in schema else schema,
    )


def documented_schema(document: Any, method: str, route: str, status: int) -> Any:
    """Returns the schema of an answer. The document must name its status."""
    for template, operations in document["paths"].items():
        if re.fullmatch(template.replace("{id}", "[^/]+"), "/" + route.split("?")[0]) and method.lower() in operations:
            response = operations[method.lower()]["responses"][str(status)]
            if "$ref" in response:
                response = document["components"]["responses"][response["$ref"].split("/")[-1]]
            return response["content"]["application/json"]["schema"]
    assert status in (404, 405), f"{method} {route} is not documented"
    return {"$ref": "#/components/schemas/Error"}
