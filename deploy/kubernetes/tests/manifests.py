"""Renders the chart and the overlays. As a program, writes the Kustomize files that are made from the chart."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from testkit.processes import run

KUBERNETES = Path(__file__).resolve().parent.parent
REPOSITORY = KUBERNETES.parent.parent
CHART = REPOSITORY / "deploy/helm/millpond"
EXAMPLES = KUBERNETES / "examples"

Object = dict[str, Any]


def parse(text: str) -> list[Object]:
    return [item for item in yaml.load_all(text, yaml.CSafeLoader) if item]


def helm_template(*flags: object) -> str:
    return run("helm", "template", "millpond", CHART, "--namespace=millpond", *flags)


def kustomize(directory: Path) -> list[Object]:
    return parse(run("kubectl", "kustomize", directory))


def find(objects: list[Object], kind: str, name: str) -> Object:
    [found] = [item for item in objects if (item["kind"], item["metadata"]["name"]) == (kind, name)]
    return found


def pod_templates(objects: list[Object]) -> Iterator[tuple[str, Object]]:
    """Yields the name and the pod template of each workload."""
    for item in objects:
        spec = item.get("spec", {})
        if template := spec.get("jobTemplate", {}).get("spec", spec).get("template"):
            yield item["metadata"]["name"], template


def generated_files() -> dict[Path, str]:
    """Returns the contents of the Kustomize files that are made from the chart."""
    text = helm_template("--set=bootstrap.deleteAfterSeconds=30", "--set=podMonitors.enabled=true")
    documents: dict[str, list[str]] = {}
    parts = re.split(r"^---\n# Source: millpond/templates/(.+)\n", text, flags=re.MULTILINE)
    for name, document in zip(parts[1::2], parts[2::2], strict=True):
        documents.setdefault(name, []).append(document.strip() + "\n")
    files = {}
    for name, texts in documents.items():
        directory = "components/monitoring" if name == "pod-monitors.yaml" else "base"
        header = f"# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/{name}.\n"
        files[KUBERNETES / directory / name] = "---\n".join([header, *texts])
    return files


if __name__ == "__main__":
    for path, content in generated_files().items():
        path.write_text(content)
