"""aar.py JAR JNI NOTICES REPOSITORY: writes the AAR and its POM into a Maven repository, and prints the path of the AAR.

JAR has the compiled Kotlin, JNI a folder with libconcordat.so for each ABI, and NOTICES the licences.
"""

import io
import sys
from pathlib import Path
from xml.etree import ElementTree
from zipfile import ZIP_DEFLATED, ZipFile

HERE = Path(__file__).resolve().parent
NAME = "concordat-android"
MAVEN = "http://maven.apache.org/POM/4.0.0"


def android_pom() -> ElementTree.Element:
    """The POM of the jar, with JNA's AAR in place of its jar, which has no libraries for Android."""
    pom = ElementTree.parse(HERE.parent / "kotlin/pom.xml").getroot()
    (name,), (build,), (jna,) = (pom.findall(path, {"": MAVEN}) for path in ("artifactId", "build", "dependencies/dependency[artifactId='jna']"))
    name.text = NAME
    pom.remove(build)
    ElementTree.SubElement(pom, f"{{{MAVEN}}}packaging").text = "aar"
    ElementTree.SubElement(jna, f"{{{MAVEN}}}type").text = "aar"
    ElementTree.indent(pom)
    return pom


def only_classes(jar: Path) -> bytes:
    """The module file stays, because the Kotlin compiler finds top-level functions through it."""
    result = io.BytesIO()
    with ZipFile(jar) as source, ZipFile(result, "w") as classes:
        for entry in source.infolist():
            if entry.filename.endswith((".class", ".kotlin_module")):
                classes.writestr(entry, source.read(entry))
    return result.getvalue()


def main(jar: Path, jni: Path, notices: Path, repository: Path) -> None:
    pom = android_pom()
    version = pom.findtext("{*}version")
    path = repository / f"concordat/{NAME}/{version}/{NAME}-{version}.aar"
    path.parent.mkdir(parents=True, exist_ok=True)
    ElementTree.ElementTree(pom).write(path.with_suffix(".pom"), default_namespace=MAVEN)
    with ZipFile(path, "w", ZIP_DEFLATED) as aar:
        aar.writestr("classes.jar", only_classes(jar))
        aar.writestr("R.txt", "")
        for name in ("AndroidManifest.xml", "proguard.txt"):
            aar.write(HERE / name, name)
        for library in sorted(jni.glob("*/*.so")):
            aar.write(library, f"jni/{library.relative_to(jni)}")
        for notice in sorted(notices.iterdir()):
            aar.write(notice, f"META-INF/{notice.name}")
    print(path)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
