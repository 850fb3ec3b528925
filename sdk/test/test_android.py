"""The Kotlin and the keep rules of the AAR, against real gateways. They run on this machine's JVM, with this machine's build of the library."""

import shutil
import subprocess
import unittest
from pathlib import Path
from zipfile import ZipFile

from phone_app import run_app_tests
from programs import new_folder
from test_layouts import HOST_LIBRARY, pack_aar, refusal
from test_manual import MANUAL, Transcript, installed

PROJECT = installed("android")
JAVA = ["java", "-XX:TieredStopAtLevel=1", f"-Djna.library.path={HOST_LIBRARY.parent}"]


def setUpModule() -> None:
    shutil.copytree(Path(__file__).with_name("android"), PROJECT, dirs_exist_ok=True)
    shutil.copy(MANUAL / "Manual.kt", PROJECT / "src")
    aar = pack_aar({})
    shutil.unpack_archive(aar, PROJECT / "aar", "zip")
    subprocess.run(["mvn", "-q", "-B", "install:install-file", f"-Dfile={aar}", f"-DpomFile={aar.with_suffix('.pom')}"], cwd=aar.parent, check=True)
    subprocess.run(["mvn", "-q", "-B", "package", "dependency:build-classpath", "-Dmdep.outputFile=classpath"], cwd=PROJECT, check=True)


def dependencies() -> list[Path]:
    return [PROJECT / "target/android-app-1.jar", *map(Path, (PROJECT / "classpath").read_text().split(":"))]


def dependency(pattern: str) -> Path:
    (found,) = (path for path in dependencies() if path.match(pattern))
    return found


def classes(library: Path) -> str:
    with ZipFile(library) as archive:
        return archive.extract("classes.jar", new_folder()) if library.suffix == ".aar" else str(library)


class Check(unittest.TestCase):
    def test_libraries_that_the_ndk_has_linked_lack_only_our_functions(self) -> None:
        with ZipFile(dependency("jna-*.aar")) as jna:
            libraries = {abi: Path(jna.extract(f"jni/{abi}/libjnidispatch.so", new_folder())) for abi in ("arm64-v8a", "x86_64")}
        problems = [problem.split(",")[0] for problem in refusal("android/check_aar.py", pack_aar(libraries))]
        self.assertEqual(problems, [f"{abi} lacks functions that the Kotlin calls" for abi in libraries])


class KeepRules(Transcript):
    def test_the_scenarios_of_the_manual_run_after_r8(self) -> None:
        rules, shrunk = PROJECT / "app-rules.txt", PROJECT / "shrunk.jar"
        rules.write_text("-keep class ManualKt { public static void main(java.lang.String[]); }")
        inputs = ["android-app-*", "concordat-android-*", "jna-*.jar", "kotlin-stdlib-*", "kotlinx-coroutines-*", "jetbrains/annotations/*/*"]
        jdk = Path(shutil.which("javac") or "javac").resolve().parents[1]
        r8 = [*JAVA, "-cp", dependency("r8-*"), "com.android.tools.r8.R8", "--release", "--classfile", "--lib", jdk, "--output", shrunk]
        subprocess.run([*r8, "--pg-conf", rules, "--pg-conf", PROJECT / "aar/proguard.txt", *(classes(dependency(name)) for name in inputs)], check=True)
        self.check(*JAVA, "-cp", shrunk, "ManualKt")


class App(unittest.TestCase):
    def test_the_app_of_the_page_for_android_under_robolectric(self) -> None:
        settings = {"offline": "true", "dependency.dir": dependency("android-all-*").parent, "usePreinstrumentedJars": "false", "conscryptMode": "OFF"}
        flags = [f"-Drobolectric.{name}={value}" for name, value in settings.items()]
        run_app_tests(self, *JAVA, *flags, "-cp", ":".join(map(classes, dependencies())), "org.junit.runner.JUnitCore", "messenger.MessengerTest")
