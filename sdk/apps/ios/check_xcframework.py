"""check_xcframework.py PACKAGE: lists what is wrong with the layout of the package for iOS or with its libraries, and fails if anything is."""

import plistlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

NAME = "ConcordatFFI"
SWIFT = "Sources/Concordat/Concordat.swift"
FILES = ["Package.swift", SWIFT, "Sources/Concordat/Extensions.swift", "notices/THIRD-PARTY.txt", f"{NAME}.xcframework/Info.plist"]
FRAMEWORK_FILES = [NAME, "Info.plist", "PrivacyInfo.xcprivacy", f"Headers/{NAME}.h", "Modules/module.modulemap"]
# Versions of objdump print either a platform's name or its number.
PLATFORMS = {"phone": "ios|2", "simulator": "iossimulator|7"}
OBJDUMP = ["xcrun", "objdump"] if sys.platform == "darwin" else ["llvm-objdump"]


def missing_files(folder: Path, names: list[str]) -> list[str]:
    return [f"lacks {name}" for name in names if not (folder / name).is_file()]


def library_problems(framework: Path, variant: str, functions: set[str]) -> Iterator[str]:
    dump = subprocess.check_output([*OBJDUMP, "--macho", "--private-headers", "--exports-trie", framework / NAME], text=True)
    oldest = plistlib.loads((framework / "Info.plist").read_bytes())["MinimumOSVersion"]
    expected = {
        r"ARM64 .* DYLIB ": "is not a dynamic library for arm64",
        rf"(?i)platform ({PLATFORMS[variant]})\n": "is built for another platform",
        rf"minos {oldest}\n": f"is not built for iOS {oldest}",
        rf"name @rpath/{NAME}\.framework/{NAME} ": "has the wrong install name",
        r"name /System/Library/Frameworks/Security\.framework/": "was not linked with Apple's SDK",
    }
    yield from (problem for pattern, problem in expected.items() if not re.search(pattern, dump))
    if missing := functions - set(re.findall(r"^0x\w+ +_(\w+)", dump, re.MULTILINE)):
        yield f"lacks functions that the Swift calls, such as {min(missing)}"


def problems(package: Path) -> Iterator[str]:
    if missing := missing_files(package, FILES):
        yield from (f"the package {problem}" for problem in missing)
        return
    functions = set(re.findall(r"\b(?:uni)?ffi_concordat_\w+", (package / SWIFT).read_text(encoding="utf-8")))
    root = package / f"{NAME}.xcframework"
    libraries = plistlib.loads((root / "Info.plist").read_bytes())["AvailableLibraries"]
    frameworks = {one.get("SupportedPlatformVariant", "phone"): root / one["LibraryIdentifier"] / one["LibraryPath"] for one in libraries}
    yield from (f"the package lacks a framework for the {variant}" for variant in PLATFORMS if variant not in frameworks)
    for variant, framework in frameworks.items():
        for problem in missing_files(framework, FRAMEWORK_FILES) or library_problems(framework, variant, functions):
            yield f"{framework.parent.name} {problem}"


if __name__ == "__main__":
    sys.exit("\n".join(problems(Path(sys.argv[1]))) or 0)
