"""kotlin_api.py OLD NEW: compares the jars in two folders with japicmp, which CLASSPATH names.

Nullability, the names of parameters and new variants are not in a jar's signatures. The Python comparison sees them, because UniFFI generates
both packages from the same declarations.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

from common import LIBRARY_RECORDS, only_file, report

# UniFFI's own classes and functions, and the compiler's: public on the JVM, and no part of the API.
INTERNAL_CLASS = re.compile(r"(Ffi|Uniffi|uniffi|IntegrityChecking|RustBuffer|ForeignBytes|JavaLangRef|ByteBufferAsStream).*|.*\$(\d+|WhenMappings)(\$.*)?")
INTERNAL_MEMBER = re.compile(r"(uniffi|UNIFFI_).*|.*\$.*")
GAINS_METHOD = {"METHOD_ADDED_TO_INTERFACE", "METHOD_ABSTRACT_ADDED_IN_IMPLEMENTED_INTERFACE"}


def is_allowed(owner: str, member: str, change: str) -> bool:
    if owner in LIBRARY_RECORDS and (change, member) in (("CONSTRUCTOR_REMOVED", "constructor"), ("METHOD_REMOVED", "copy")):
        return True
    # UniFFI declares the methods of each object in such an interface, which apps do not implement.
    return owner.endswith("Interface") and change in GAINS_METHOD


def breaks(owner: str, element: ElementTree.Element) -> Iterator[str]:
    for part in element.iter():
        member = part.get("name", "") if part.tag in ("method", "field") else part.tag
        for change in part.findall("compatibilityChanges/compatibilityChange"):
            is_compatible = change.get("binaryCompatible") == change.get("sourceCompatible") == "true"
            if not (is_compatible or INTERNAL_MEMBER.fullmatch(member) or is_allowed(owner, member, change.attrib["type"])):
                yield f"{owner}.{member}: {change.attrib['type']}"


def main(old: str, new: str) -> int:
    with tempfile.TemporaryDirectory() as folder:
        result = Path(folder, "result.xml")
        jars = ["--old", str(only_file(old, "*.jar")), "--new", str(only_file(new, "*.jar"))]
        subprocess.run(["java", "japicmp.JApiCmp", *jars, "--ignore-missing-classes", "--xml-file", str(result)], stdout=subprocess.DEVNULL, check=True)
        classes = {each.attrib["fullyQualifiedName"].rpartition(".")[2]: each for each in ElementTree.parse(result).iterfind("classes/class")}
    public = {name: each for name, each in classes.items() if each.get("changeStatus") != "NEW" and not INTERNAL_CLASS.fullmatch(name)}
    return report((found for name, each in public.items() for found in breaks(name, each)), len(public), "Kotlin classes")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2]))
