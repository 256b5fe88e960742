"""Adds the programs and licence notices that `.ci/package` has staged to the wheel of the Python package.

The programs are the wheel's scripts, so pip puts them on PATH and no interpreter runs in between. The format is
described at https://packaging.python.org/en/latest/specifications/binary-distribution-format/.
"""

import argparse
import base64
import hashlib
import os
import platform
import re
import subprocess
import tempfile
import time
import zipfile
from pathlib import Path

# Libraries that a manylinux wheel may expect of the system, as far as Rust programs use them.
SYSTEM_LIBRARY = re.compile(r"(libc|libm|libdl|librt|libpthread|libgcc_s|ld-linux[\w-]*)\.so\.\d")

# A wheel cannot hold a link. pipx links to scripts from another directory, hence `readlink`.
ALIAS = '#!/bin/sh\nexec "$(dirname "$(readlink -f "$0")")/{program}" "$@"\n'

NOTICES = "THIRD-PARTY-NOTICES"

# 1980-01-01, the earliest time that a zip file can hold.
ZIP_EPOCH = 315532800


def platform_tag(programs: list[Path]) -> str:
    """Returns the tag of the oldest systems that run `programs`, judged by the libraries and symbols that they need."""
    headers = subprocess.run(["objdump", "-p", *programs], check=True, capture_output=True, text=True).stdout
    libraries = re.findall(r"NEEDED\s+(\S+)", headers)
    glibc = [int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", headers)]
    if glibc and all(SYSTEM_LIBRARY.fullmatch(library) for library in libraries):
        return f"manylinux_2_{max(glibc)}_{platform.machine()}"
    return f"linux_{platform.machine()}"


def python_version(version: str) -> str:
    """Returns Cargo's version as Python writes it: 1.0.0-rc.1 is 1.0.0rc1."""
    return re.sub(r"-(?:(a)lpha|(b)eta|(rc))\.?", r"\1\2\3", version)


def record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(content)}\n"


def write_wheel(tree: Path, module: Path, version: str, level: int, out: Path) -> None:
    scripts, info = f"millpond-{version}.data/scripts", f"millpond-{version}.dist-info"
    with zipfile.ZipFile(module) as wheel:
        files = {name: wheel.read(name) for name in sorted(wheel.namelist())}
    if files.pop(f"{info}/RECORD", None) is None:
        raise SystemExit(f"{module} is no wheel of version {version}, which the programs have")

    files[f"{info}/licenses/{NOTICES}"] = (tree / "share/doc/millpond" / NOTICES).read_bytes()
    headers, description = files[f"{info}/METADATA"].split(b"\n\n", 1)
    files[f"{info}/METADATA"] = headers + f"\nLicense-File: {NOTICES}\n\n".encode() + description

    commands = sorted((tree / "bin").iterdir())
    for command in commands:
        alias = ALIAS.format(program=command.resolve().name).encode()
        files[f"{scripts}/{command.name}"] = alias if command.is_symlink() else command.read_bytes()
    with tempfile.NamedTemporaryFile() as library:
        library.write(files["millpond/_native.abi3.so"])
        library.flush()
        python, abi, _ = module.stem.split("-")[-3:]
        tag = f"{python}-{abi}-{platform_tag([*commands, Path(library.name)])}"
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: millpond\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()
    record = "".join(record_line(name, content) for name, content in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    modified = time.gmtime(max(int(os.environ["SOURCE_DATE_EPOCH"]), ZIP_EPOCH))[:6]
    with zipfile.ZipFile(out / f"millpond-{version}-{tag}.whl", "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name, modified)
            entry.external_attr = (0o100755 if name.startswith(scripts) else 0o100644) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED if level > 1 else zipfile.ZIP_STORED, level)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tree", type=Path)
    parser.add_argument("module", type=Path, help="the wheel that maturin has built")
    parser.add_argument("version", type=python_version)
    parser.add_argument("level", type=int, help="level of compression, 1 (none) to 9")
    parser.add_argument("out", type=Path)
    write_wheel(**vars(parser.parse_args()))


if __name__ == "__main__":
    main()
