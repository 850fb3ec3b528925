"""xcframework.py PACKAGE PHONE SIMULATOR: makes a package for iOS from the generated sources in PACKAGE and from two dynamic libraries.

The framework is dynamic, so that an app and its notification extension share one copy, and its SQLite cannot clash with the system's.
"""

import plistlib
import re
import shutil
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
NAME = "ConcordatFFI"
# The App Store asks why a library calls `stat` and `statfs`, which SQLite does for the state file.
REASONS = {"NSPrivacyAccessedAPICategoryFileTimestamp": "C617.1", "NSPrivacyAccessedAPICategoryDiskSpace": "E174.1"}


def write_framework(folder: Path, library: Path, header: Path, platform: str) -> None:
    (version,) = re.findall(r'^version = "(.+)"', (HERE.parents[2] / "Cargo.toml").read_text(encoding="utf-8"), re.MULTILINE)
    (oldest,) = re.findall(r'\.iOS\("(.+)"\)', (HERE / "Package.swift").read_text(encoding="utf-8"))
    for name in ("Headers", "Modules"):
        (folder / name).mkdir(parents=True)
    shutil.copy(library, folder / NAME)
    shutil.copy(header, folder / "Headers")
    (folder / "Modules/module.modulemap").write_text(f'framework module {NAME} {{\n    umbrella header "{header.name}"\n    export *\n}}\n')
    info = {
        "CFBundleExecutable": NAME,
        "CFBundleIdentifier": f"concordat.{NAME}",
        "CFBundleInfoDictionaryVersion": "6.0",
        "CFBundleName": NAME,
        "CFBundlePackageType": "FMWK",
        "CFBundleShortVersionString": version,
        "CFBundleSupportedPlatforms": [platform],
        "CFBundleVersion": version,
        "MinimumOSVersion": oldest,
    }
    (folder / "Info.plist").write_bytes(plistlib.dumps(info))
    uses = [{"NSPrivacyAccessedAPIType": api, "NSPrivacyAccessedAPITypeReasons": [reason]} for api, reason in REASONS.items()]
    (folder / "PrivacyInfo.xcprivacy").write_bytes(plistlib.dumps({"NSPrivacyAccessedAPITypes": uses}))


def main(package: Path, phone: Path, simulator: Path) -> None:
    root, header = package / f"{NAME}.xcframework", package / f"Sources/{NAME}/{NAME}.h"
    write_framework(root / f"ios-arm64/{NAME}.framework", phone, header, "iPhoneOS")
    write_framework(root / f"ios-arm64-simulator/{NAME}.framework", simulator, header, "iPhoneSimulator")
    both = {"LibraryPath": f"{NAME}.framework", "SupportedArchitectures": ["arm64"], "SupportedPlatform": "ios"}
    libraries = [
        {**both, "LibraryIdentifier": "ios-arm64"},
        {**both, "LibraryIdentifier": "ios-arm64-simulator", "SupportedPlatformVariant": "simulator"},
    ]
    (root / "Info.plist").write_bytes(plistlib.dumps({"AvailableLibraries": libraries, "CFBundlePackageType": "XFWK", "XCFrameworkFormatVersion": "1.0"}))
    shutil.rmtree(header.parent)
    shutil.copy(HERE / "Package.swift", package)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
