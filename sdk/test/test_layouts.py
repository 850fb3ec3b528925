"""The layouts of the packages for Android and iOS, and the checks that their build scripts end with. Uses the packages that `test_page` has built.

Real libraries need the NDK and Xcode. These tests pack stand-ins with empty functions, which the checks must refuse for that reason alone.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

from programs import ROOT, new_folder

APPS = ROOT / "sdk/apps"
PACKAGES = Path(os.environ["SCRATCH"], "packages")
SWIFT = PACKAGES / "concordat-swift"
HOST_LIBRARY = SWIFT / "lib/libconcordat.so"
POST = "uniffi_concordat_fn_method_group_post"


def stand_in(target: str, *flags: str, without: str = "") -> Path:
    """A library that exports the functions of the real one."""
    names = re.findall(r" T (\w+)", subprocess.check_output(["llvm-nm", "--dynamic", HOST_LIBRARY], text=True))
    source = "".join(f"void {name}(void) {{}}\n" for name in names if name != without)
    library = new_folder() / "library"
    command = ["clang", f"--target={target}", "-shared", "-nostdlib", "-fuse-ld=lld", *flags, "-o", str(library), "-xc", "-"]
    subprocess.run(command, input=source, text=True, check=True)
    return library


def pack_aar(libraries: dict[str, Path]) -> Path:
    jni = new_folder()
    for abi, library in libraries.items():
        (jni / abi).mkdir()
        shutil.copy(library, jni / abi / "libconcordat.so")
    (jar,) = PACKAGES.glob("*.jar")
    return Path(subprocess.check_output([sys.executable, APPS / "android/aar.py", jar, jni, SWIFT / "notices", new_folder()], text=True).strip())


def refusal(check: str, package: Path) -> list[str]:
    done = subprocess.run([sys.executable, APPS / check, package], capture_output=True, text=True, check=False)
    return done.stderr.splitlines() if done.returncode else []


class Aar(unittest.TestCase):
    def library(self, processor: str, page: int = 16384, without: str = "") -> Path:
        return stand_in(f"{processor}-linux-android26", f"-Wl,-z,max-page-size={page}", without=without)

    def problems(self, phone: Path) -> list[str]:
        return refusal("android/check_aar.py", pack_aar({"arm64-v8a": phone, "x86_64": self.library("x86_64")}))

    def test_only_real_libraries_are_missing(self) -> None:
        self.assertEqual(self.problems(self.library("aarch64")), ["arm64-v8a was not linked with the NDK", "x86_64 was not linked with the NDK"])

    def test_a_wrong_library_is_refused(self) -> None:
        for library, problem in [
            (self.library("aarch64", page=4096), "is not aligned to 16 KB"),
            (self.library("x86_64"), "is not for AArch64"),
            (self.library("aarch64", without=POST), f"lacks functions .* {POST}"),
            (HOST_LIBRARY, "needs .*libc.so.6"),
        ]:
            self.assertRegex("\n".join(self.problems(library)), f"arm64-v8a {problem}")

    def test_a_missing_abi_is_refused(self) -> None:
        self.assertEqual(refusal("android/check_aar.py", pack_aar({"x86_64": self.library("x86_64")})), ["jni/arm64-v8a/libconcordat.so is missing"])


class XcFramework(unittest.TestCase):
    def library(self, target: str = "arm64-apple-ios16.0", name: str = "@rpath/ConcordatFFI.framework/ConcordatFFI", without: str = "") -> Path:
        return stand_in(target, f"-Wl,-install_name,{name}", without=without)

    def pack(self, phone: Path) -> Path:
        package = new_folder()
        for folder in ("Sources", "notices"):
            shutil.copytree(SWIFT / folder, package / folder)
        subprocess.run([sys.executable, APPS / "ios/xcframework.py", package, phone, self.library("arm64-apple-ios16.0-simulator")], check=True)
        return package

    def test_only_real_libraries_are_missing(self) -> None:
        problems = refusal("ios/check_xcframework.py", self.pack(self.library()))
        self.assertEqual(problems, ["ios-arm64 was not linked with Apple's SDK", "ios-arm64-simulator was not linked with Apple's SDK"])

    def test_swiftpm_loads_the_package_and_clang_its_framework(self) -> None:
        package = self.pack(self.library())
        described = json.loads(subprocess.check_output(["swift", "package", "describe", "--type", "json"], cwd=package))
        self.assertEqual({target["name"]: target["type"] for target in described["targets"]}, {"Concordat": "library", "ConcordatFFI": "binary"})
        command = ["clang", "--target=arm64-apple-ios16.0", "-ffreestanding", "-fmodules", "-fmodules-cache-path=cache", "-fsyntax-only", "-xobjective-c"]
        source = f"@import ConcordatFFI; void *post = {POST};"
        subprocess.run([*command, "-FConcordatFFI.xcframework/ios-arm64", "-"], input=source, text=True, cwd=package, check=True)

    def test_a_wrong_library_is_refused(self) -> None:
        for library, problem in [
            (self.library("x86_64-apple-ios16.0-simulator"), "is not a dynamic library for arm64"),
            (self.library("arm64-apple-ios16.0-simulator"), "is built for another platform"),
            (self.library("arm64-apple-ios17.0"), "is not built for iOS 16.0"),
            (self.library(name="libconcordat.dylib"), "has the wrong install name"),
            (self.library(without=POST), f"lacks functions that the Swift calls, such as {POST}"),
        ]:
            self.assertIn(f"ios-arm64 {problem}", refusal("ios/check_xcframework.py", self.pack(library)))

    def test_a_missing_file_is_refused(self) -> None:
        package = self.pack(self.library())
        (package / "ConcordatFFI.xcframework/ios-arm64/ConcordatFFI.framework/Modules/module.modulemap").unlink()
        self.assertIn("ios-arm64 lacks Modules/module.modulemap", refusal("ios/check_xcframework.py", package))
