"""check_aar.py AAR: lists what is wrong with the layout of an AAR or with its libraries, and fails if anything is. Needs llvm-readelf."""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from zipfile import ZipFile

MACHINES = {"arm64-v8a": "AArch64", "x86_64": "X86-64"}
FILES = ["AndroidManifest.xml", "classes.jar", "R.txt", "proguard.txt", "META-INF/THIRD-PARTY.txt", *(f"jni/{abi}/libconcordat.so" for abi in MACHINES)]
SYSTEM_LIBRARIES = {"libc.so", "libdl.so", "liblog.so", "libm.so"}
PAGE_BYTES = 16384


def native_methods(jar: Path) -> set[str]:
    with ZipFile(jar) as classes:
        code = classes.read("concordat/UniffiLib.class") + classes.read("concordat/IntegrityCheckingUniffiLib.class")
    return {name.decode() for name in re.findall(rb"(?:uni)?ffi_concordat_\w+", code)}


def library_problems(library: Path, machine: str, methods: set[str]) -> Iterator[str]:
    elf = subprocess.check_output(["llvm-readelf", "--headers", "--dynamic", "--dyn-syms", library], text=True)
    if not re.search(rf"Machine:.*{machine}", elf):
        yield f"is not for {machine}"
    if min(int(alignment, 16) for alignment in re.findall(r"^ +LOAD .* (0x\w+)$", elf, re.MULTILINE)) < PAGE_BYTES:
        yield "is not aligned to 16 KB"
    needed = set(re.findall(r"\(NEEDED\).*\[(.+)\]", elf))
    # Only Android's C library has this symbol version.
    if " malloc@LIBC" not in elf or "libc.so" not in needed:
        yield "was not linked with the NDK"
    if foreign := needed - SYSTEM_LIBRARIES:
        yield f"needs {', '.join(sorted(foreign))}"
    if missing := methods - set(re.findall(r"FUNC +GLOBAL +\w+ +\d+ (\w+)", elf)):
        yield f"lacks functions that the Kotlin calls, such as {min(missing)}"


def problems(folder: Path) -> list[str]:
    if missing := [f"{name} is missing" for name in FILES if not (folder / name).is_file()]:
        return missing
    methods = native_methods(folder / "classes.jar")
    return [f"{abi} {problem}" for abi, machine in MACHINES.items() for problem in library_problems(folder / f"jni/{abi}/libconcordat.so", machine, methods)]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as unpacked, ZipFile(sys.argv[1]) as aar:
        aar.extractall(unpacked)
        sys.exit("\n".join(problems(Path(unpacked))) or 0)
