"""adapt_swift.py FILE: changes the Swift that UniFFI has generated, where an extension cannot."""

import re
import sys
from collections.abc import Callable
from pathlib import Path

# SwiftUI has a `Group`, and Foundation a `Progress`. UniFFI's own renaming breaks operators and callbacks.
NAMES = {"Group": "ChatGroup", "Progress": "ProgressListener"}
# Parameters that take a closure in place of an object: the name, UniFFI's protocol, and the closure's type in Extensions.swift.
CLOSURES = [("progress", "ProgressListener", "ProgressHandler"), ("tokenSource", "TokenSource", "TokenProvider")]


def replace(source: str, pattern: str, replacement: str | Callable[[re.Match[str]], str]) -> str:
    changed, count = re.subn(pattern, replacement, source, flags=re.DOTALL)
    if count == 0:
        sys.exit(f"the generated code has no {pattern}: update adapt_swift.py for this version of UniFFI")
    return changed


def with_names(source: str) -> str:
    """The pattern also matches comments, so that their words stay."""
    return replace(source, rf"/\*\*.*?\*/|\b({'|'.join(NAMES)})\b", lambda found: NAMES.get(found[0], found[0]))


def with_cancellation(source: str) -> str:
    """UniFFI ignores the cancellation of a task. With this, a call throws `CancellationError`, or returns nil if it cannot throw."""
    source = replace(source, r"freeFunc: \(UInt64\) -> \(\),", r"\g<0>\n    cancelFunc: @Sendable (UInt64) -> () = { _ in },")
    source = replace(
        source,
        r"pollResult = (await withUnsafeContinuation \{.*?\})(\s*\} while pollResult)",
        r"pollResult = await withTaskCancellationHandler { \1 } onCancel: { cancelFunc(rustFuture) }\2",
    )
    source = replace(source, r'fatalError\("Cancellation not supported yet"\)', "throw CancellationError()")
    source = replace(source, r"(\?\s*\{\s*return\s+try)!(\s+await)", r"\1?\2")
    # A call that can neither throw nor return nil keeps its `try!`, and runs to its end.
    return replace(source, r"try\??\s+await uniffiRustCallAsync\(.*?freeFunc: (\w+)_free_(\w+),", r"\g<0>\n            cancelFunc: { \1_cancel_\2($0) },")


def with_closures(source: str) -> str:
    for name, protocol, closure in CLOSURES:
        source = replace(source, rf"\b{name}: {protocol}\?", f"{name}: {closure}?")
        source = replace(source, rf"\.lower\({name}\)", f".lower({name}.map({closure}Adapter.init))")
    return source


def main(file: Path) -> None:
    source = with_closures(with_cancellation(with_names(file.read_text(encoding="utf-8"))))
    # UniFFI capitalizes the cases of errors, and of no other enum.
    source = replace(source, r"(case |case \.|case let \.|: return \.)([A-Z][a-z])", lambda case: case[1] + case[2].lower())
    source = replace(source, r"open func (post|queue|importHistory)\(", r"@discardableResult \g<0>")
    file.write_text(source, encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
