"""The tar.gz and the wheel on bare systems, and the script that makes all packages."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from testkit.processes import run

from checks import check_commands, check_dev, check_notices
from machine import REPOSITORY, Machine


def test_the_archive_runs_where_it_is_unpacked_and_can_be_removed(bare: Machine, dev_flags: str) -> None:
    files = "find /usr/local ! -type d | sort"
    before = bare.run(files)
    bare.run("cd /packages; grep tar.gz SHA256SUMS | sha256sum -c")
    bare.run("tar -C /usr/local --strip-components=1 -xvzf /packages/*.tar.gz >/tmp/unpacked")
    check_commands(bare, "/usr/local/bin")
    check_notices(bare.run("cat /usr/local/share/doc/millpond/THIRD-PARTY-NOTICES"))
    check_dev(bare, "millpond", dev_flags)
    bare.run("grep -h ^ExecStart= /usr/local/lib/systemd/system/*.service | tr = ' ' | cut -d' ' -f2 | xargs ls")
    bare.run("sed -n 's#^[^/]*\\(/.*[^/]\\)$#/usr/local\\1#p' /tmp/unpacked | xargs rm")
    assert bare.run(files) == before


def test_the_wheel_is_installed_replaced_and_removed(cleanup: ExitStack, packages: Path, dev_flags: str) -> None:
    machine = Machine(cleanup, "python", packages)
    # Saves installing pip into the environment.
    pip = "python3 $(echo /usr/share/python-wheels/pip-*.whl)/pip --python /opt/env/bin/python"
    install = f"{pip} install --no-index --find-links /packages millpond"
    machine.run(f"python3 -m venv --without-pip /opt/env; {install}")
    check_commands(machine, "/opt/env/bin")
    info = "/opt/env/lib/*/site-packages/millpond-*.dist-info"
    check_notices(machine.run(f"cat {info}/licenses/THIRD-PARTY-NOTICES"))
    machine.run(f"grep -x 'License-File: THIRD-PARTY-NOTICES' {info}/METADATA")
    check_dev(machine, "/opt/env/bin/millpond", dev_flags)
    read = "import millpond; print(millpond.read('millpond+file:///usr/share/common-licenses/GPL-3').split()[0])"
    assert machine.run(f'/opt/env/bin/python -c "{read}"').strip() == "b'GNU'"
    # As pipx does.
    machine.run("ln -s /opt/env/bin/cache-node /usr/local/bin; cache-node --version")

    if not dev_flags:
        machine.run("mkdir /mnt/m; /opt/env/bin/millpond mount file:///usr/share/common-licenses /mnt/m --background")
        machine.run(f"{install} --force-reinstall; /opt/env/bin/millpond upgrade /mnt/m")
        machine.run("cmp /mnt/m/GPL-3 /usr/share/common-licenses/GPL-3; umount /mnt/m")

    machine.run(f"{pip} uninstall --yes millpond")
    assert machine.run("find /opt/env -name '*millpond*' -o -name coordinator -o -name cache-node") == ""


@pytest.mark.long
def test_the_tools_of_pypi_accept_the_wheel_and_its_platform(packages: Path, tmp_path: Path) -> None:
    [wheel] = packages.glob("*.whl")
    run("twine", "check", "--strict", wheel)
    # Verifies the checksums in RECORD.
    run("wheel", "unpack", "--dest", tmp_path, wheel)
    tag = wheel.stem.rsplit("-", 1)[1]
    assert f'consistent with the following platform tag: "{tag}"' in " ".join(run("auditwheel", "show", wheel).split())


@pytest.mark.long
def test_the_same_programs_give_the_same_packages(tmp_path: Path) -> None:
    built = "--programs", os.environ["MILLPOND_BIN_DIR"], "--module", os.environ["MILLPOND_TEST_MODULE"]
    pack = [REPOSITORY / ".ci/package", "--fast", *built, "--out"]
    run(*pack, tmp_path / "first")
    run("env", "TZ=Asia/Tokyo", "sh", "-c", 'umask 077; exec "$@"', "sh", *pack, tmp_path / "the second")
    sums = (tmp_path / "first/SHA256SUMS").read_text()
    assert len(sums.splitlines()) == 3
    assert (tmp_path / "the second/SHA256SUMS").read_text() == sums


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["rpm"], "unknown argument rpm"),
        (["--programs"], "--programs needs a value"),
        (["--programs", "nowhere"], "has no program millpond"),
        (["--revision", "a b"], "--revision must look like"),
    ],
)
def test_wrong_arguments_are_refused_and_leave_nothing(arguments: list[str], message: str, tmp_path: Path) -> None:
    command = [str(REPOSITORY / ".ci/package"), "--out", str(tmp_path), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert message in done.stderr
    assert not list(tmp_path.iterdir())
