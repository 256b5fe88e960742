"""The examples in docstrings and in the manual, and the types of the native module."""

import ast
import inspect
import re
from pathlib import Path

import millpond
import pytest
from scripts import noise, run_python, write_script
from servers import LakeCluster

pytest.importorskip("torch")

DOCS = Path(__file__).parents[3] / "docs"
MANUAL = DOCS / "use/python.md"

DOCSTRINGS = """
    import doctest, sys
    import millpond, millpond.fsspec, millpond.torch, torch

    runner, count = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS), 0
    for module in (millpond.fsspec, millpond.torch, millpond):
        for name, value in [(module.__name__, module), *((name, getattr(module, name)) for name in module.__all__)]:
            if isinstance(value, str):
                continue
            assert value.__doc__, name
            count += 1
            url = f"{sys.argv[1]}/{count}"
            millpond.makedirs(url)
            variables = {"url": url, "millpond": millpond, "torch": torch}
            runner.run(doctest.DocTestParser().get_doctest(value.__doc__, variables, name, None, None))
    assert runner.failures == 0 and runner.tries > 80, runner.tries
"""


def test_the_examples_in_docstrings_give_what_they_show(url: str, tmp_path: Path) -> None:
    run_python(write_script(tmp_path, DOCSTRINGS), url)


def test_the_examples_of_the_manual_run_as_typed(cluster: LakeCluster, url: str, tmp_path: Path) -> None:
    for number in range(70):
        millpond.write(f"{url}/train/{number % 2}/{number}.bin", noise(256, number))
    examples = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    source = (
        "\n".join(examples).replace("millpond://127.0.0.1:7000/data", url).replace("127.0.0.1:7000", cluster.address)
    )
    run_python(write_script(tmp_path, source.replace("millpond+s3://lake", cluster.in_store(url)[0])))
    assert millpond.exists(f"{url}/runs/last.pt")


def test_the_reference_has_every_option() -> None:
    reference = (DOCS / "reference/python.md").read_text()
    assert [name for name in millpond.Options.__dataclass_fields__ if f"| `{name}` |" not in reference] == []


def test_the_types_of_the_native_module_are_those_that_it_has() -> None:
    def public(names: object) -> set[str]:
        return {name for name in names if not name.startswith("_")}

    def compare(body: list[ast.stmt], real: object) -> None:
        declared = {node.name: node for node in body if isinstance(node, ast.FunctionDef | ast.ClassDef)}
        assert public(declared) == public(vars(real)) - {"VERSION"}
        for name in public(declared):
            node, value = declared[name], getattr(real, name)
            if isinstance(node, ast.ClassDef):
                compare(node.body, value)
            elif callable(value):
                assert [argument.arg for argument in node.args.args] == list(inspect.signature(value).parameters), name

    compare(ast.parse(Path(millpond.__file__).with_name("_native.pyi").read_text()).body, millpond._native)


TYPED = """
    import numpy, torch
    import millpond

    millpond.write("a", torch.ones(2))
    millpond.write("a", numpy.ones(2))
    millpond.readinto("a", torch.ones(2))
    millpond.readinto("a", bytearray(2))
    millpond.open("a", "rb").readinto(torch.ones(2))
    millpond.configure(memory="1GiB", metadata="strict")

    # With --strict, a line that is accepted would be an error.
    millpond.write("a", "text")  # type: ignore[arg-type]
    millpond.configure(memroy="1GiB")  # type: ignore[call-arg]
    millpond.configure(metadata="stict")  # type: ignore[arg-type]
    millpond.Options(lable="a")  # type: ignore[call-arg]
"""


@pytest.mark.long
def test_mypy_accepts_tensors_and_refuses_misspelt_options(tmp_path: Path) -> None:
    script = write_script(tmp_path, TYPED)
    run_python("-m", "mypy", "--strict", "--config-file=", f"--cache-dir={tmp_path}/cache", script)
