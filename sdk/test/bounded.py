"""`python -m unittest`, but a test that hangs fails after five minutes, and shows where every thread stands."""

import faulthandler
import signal
import unittest
from types import FrameType

LIMIT_SECONDS = 300


def give_up(_signal: int, _frame: FrameType | None) -> None:
    # What cleans up after it may hang as well.
    signal.alarm(LIMIT_SECONDS)
    raise AssertionError(f"no end after {LIMIT_SECONDS} seconds")


class Result(unittest.TextTestResult):
    def startTest(self, test: unittest.TestCase) -> None:
        signal.alarm(LIMIT_SECONDS)
        super().startTest(test)


if __name__ == "__main__":
    signal.signal(signal.SIGALRM, give_up)
    # This works also while the main thread is in native code.
    faulthandler.register(signal.SIGALRM, chain=True)
    signal.alarm(LIMIT_SECONDS)
    unittest.TextTestRunner.resultclass = Result
    unittest.main(module=None)
