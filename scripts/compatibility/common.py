"""What the comparisons share."""

from collections.abc import Iterable
from pathlib import Path

_LIST = Path(__file__).resolve().parents[2] / ".config/library-records.txt"
LIBRARY_RECORDS = frozenset(line for line in _LIST.read_text().splitlines() if line and not line.startswith("#"))


def only_file(folder: str, pattern: str) -> Path:
    [found] = Path(folder).glob(pattern)
    return found


def report(breaks: Iterable[str], compared: int, what: str) -> int:
    """Prints the result, and returns the exit status. A comparison that has seen nothing fails."""
    found = sorted(set(breaks))
    for line in found:
        print(f"BREAK: {line}")
    print(f"{compared} {what} compared, {len(found)} breaking changes")
    return 1 if found or compared == 0 else 0
