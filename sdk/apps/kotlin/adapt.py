"""adapt.py FILE: changes the Kotlin that UniFFI has generated, where an extension function cannot."""

import re
import sys
from pathlib import Path

DATA_CLASS = re.compile(r"data class (?P<name>\w+) ?\((?P<fields>.*?)\)[^(){]*(?:\(\))?\s*\{", re.DOTALL)
FIELD = re.compile(r"val (`\w+`): ([\w.]+)")
COMMENT = re.compile(r"/\*\*.*?\*/", re.DOTALL)


def with_equality(source: str) -> str:
    """A data class compares a `ByteArray` by identity, so two equal messages would differ."""
    # Comments contain parentheses. Spaces in their place keep all positions.
    code = COMMENT.sub(lambda comment: " " * len(comment[0]), source)
    for found in reversed(list(DATA_CLASS.finditer(code))):
        fields = [(name, kind.endswith(("ByteArray", "Bytes"))) for name, kind in FIELD.findall(found["fields"])]
        if any(is_bytes for _, is_bytes in fields):
            equal = " && ".join(f"{name} {'contentEquals' if is_bytes else '=='} other.{name}" for name, is_bytes in fields)
            hashed = ", ".join(f"{name}.contentHashCode()" if is_bytes else name for name, is_bytes in fields)
            methods = (
                f"\n    override fun equals(other: Any?): Boolean = other is {found['name']} && {equal}"
                f"\n    override fun hashCode(): Int = java.util.Objects.hash({hashed})\n"
            )
            source = source[: found.end()] + methods + source[found.end() :]
    return source


def replace(source: str, pattern: str, replacement: str) -> str:
    changed, count = re.subn(pattern, replacement, source, count=1, flags=re.DOTALL)
    if count == 0:
        sys.exit(f"the generated code has no {pattern}: update adapt.py for this version of UniFFI")
    return changed


def with_released_connect(source: str) -> str:
    """On the JVM, each new parameter makes another method. Java, and Kotlin that is already compiled, call the ones without it."""
    released = "id, state, gateway, token, ca, device, stateKey, requireEncryptedState"
    for parameter, arguments in (("tokenSource", f"{released}, null, null"), ("cipherSuite", f"{released}, tokenSource, null")):
        overload = (
            rf"\g<0>\n\n    /** Like the other `connect`, without `{parameter}` and what follows it. */\n    @Throws(ConcordatException::class)"
            rf"\n    \1): Client = connect({arguments})\n"
        )
        source = replace(source, rf"(suspend fun `connect`\([^)]*), `{parameter}`.*?\n    \}}", overload)
    return source


def main(file: Path) -> None:
    source = with_released_connect(with_equality(file.read_text()))
    source = replace(source, r"(open class Client:.*?override fun destroy\(\) \{)", r"\1\n        if (!wasDestroyed.get()) stopBlocking()")
    for callback in ("Progress", "TaskListener", "TokenSource"):
        source = replace(source, rf"public interface {callback}\b", f"public fun interface {callback}")
    file.write_text(source)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
