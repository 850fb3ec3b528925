"""The client of Concordat: end-to-end encrypted groups (MLS, RFC 9420) that continue in a network partition.

Begin with `Client.connect`. Every call that can fail raises a `ConcordatError`, whose `reason` is an `ErrorReason`.
"""

# build.sh installs this file as `concordat/__init__.py`. It adds what UniFFI cannot generate to the classes of `_native`.

import asyncio
import atexit
import dataclasses
import functools
import inspect
from collections.abc import AsyncIterator, Callable
from typing import Any

from concordat import _native
from concordat._native import *

__all__ = _native.__all__
_TOKEN_SECONDS = 30


def _names(value: Any) -> Any:
    """A string is one name, and not a list of letters."""
    return [value] if isinstance(value, str) else list(value)


def _content(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


class _Progress(_native.Progress):
    def __init__(self, report: Callable[[int, int], None]) -> None:
        self._report = report

    def update(self, done: int, total: int) -> None:
        self._report(done, total)


def _progress(value: Any) -> Any:
    return _Progress(value) if callable(value) else value


class _TaskListener(_native.TaskListener):
    def __init__(self, report: Callable[[_native.TaskProgress], None]) -> None:
        self._report = report

    def update(self, progress: _native.TaskProgress) -> None:
        self._report(progress)


def _task_listener(value: Any) -> Any:
    return _TaskListener(value) if callable(value) else value


class _TokenSource(_native.TokenSource):
    """Calls a function on the library's thread, and awaits its result, if necessary, in the loop of the caller of `connect`."""

    def __init__(self, function: Callable[[], Any]) -> None:
        self._function, self._loop = function, asyncio.get_running_loop()

    def token(self) -> str:
        token = self._function()
        if inspect.iscoroutine(token):
            token = asyncio.run_coroutine_threadsafe(token, self._loop).result(_TOKEN_SECONDS)
        if not isinstance(token, str):
            raise TypeError(f"a token is a str, not {type(token).__name__}")
        return token


def _token_source(value: Any) -> Any:
    return _TokenSource(value) if callable(value) else value


def _convert(owner: object, methods: str, parameter: str, convert: Callable[[Any], Any], annotation: str) -> None:
    """Makes these methods pass one of their arguments through `convert`."""

    def wrap(method: Callable[..., Any]) -> Callable[..., Any]:
        signature = inspect.signature(method)

        @functools.wraps(method)
        def converting(*positional: Any, **named: Any) -> Any:
            bound = signature.bind(*positional, **named)
            if parameter in bound.arguments:
                bound.arguments[parameter] = convert(bound.arguments[parameter])
            return method(*bound.args, **bound.kwargs)

        @functools.wraps(method)
        async def awaiting(*positional: Any, **named: Any) -> Any:
            return await converting(*positional, **named)

        method.__annotations__[parameter] = annotation
        return awaiting if inspect.iscoroutinefunction(method) else converting

    for name in methods.split():
        method = vars(owner)[name]
        setattr(owner, name, classmethod(wrap(method.__func__)) if isinstance(method, classmethod) else wrap(method))


_NAMES = "str | typing.Iterable[str]"
_convert(_native.Client, "create_with", "members", _names, _NAMES)
_convert(_native.Client, "create_dimls", "others", _names, _NAMES)
_convert(_native.Group, "create_successor", "others", _names, _NAMES)
_convert(_native.Group, "invite remove", "clients", _names, _NAMES)
_convert(_native.Group, "send_data send_quietly send_transient queue", "data", _content, "str | bytes")
_convert(_native.AttachmentStore, "upload download", "progress", _progress, "typing.Callable[[int, int], None] | None")
_TOKEN = "typing.Callable[[], str | typing.Awaitable[str]] | None"
_convert(_native.Client, "connect", "token_source", _token_source, _TOKEN)
_convert(_native, "read_notification", "token_source", _token_source, _TOKEN)
read_notification = _native.read_notification
_convert(_native.Client, "set_task_listener", "listener", _task_listener, "typing.Callable[[TaskProgress], None] | None")
_convert(_native, "migrate_state", "listener", _task_listener, "typing.Callable[[TaskProgress], None]")
migrate_state = _native.migrate_state


async def _iterate(stream: _native.EventStream) -> AsyncIterator[_native.ClientEvent]:
    while event := await stream.next():
        yield event


class _Client(_native.Client):
    async def __aenter__(self) -> _native.Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def events(self) -> AsyncIterator[_native.ClientEvent]:
        """All events, for `async for`, until the client stops. The first call yields those since `connect`, and a later one those since that call."""
        return _iterate(self.subscribe())


for _name in ("__aenter__", "__aexit__", "events"):
    setattr(_native.Client, _name, vars(_Client)[_name])

setattr(_native.ConcordatError, "reason", property(lambda error: _native.reason_of(str(error)), doc="Why the call has failed, as an `ErrorReason`."))  # noqa: B010


def _frozen(value: Any) -> Any:
    return tuple(map(_frozen, value)) if isinstance(value, list) else value


def _make_value(record: Any, name: str) -> None:
    """Gives a record the `repr`, equality and hash of its fields."""
    record.__repr__ = lambda self: f"{name}({', '.join(f'{field}={value!r}' for field, value in vars(self).items())})"
    record.__eq__ = lambda self, other: vars(self) == vars(other) if type(self) is type(other) else NotImplemented
    record.__hash__ = lambda self: hash(_frozen(list(vars(self).values())))


for _name, _type in list(vars(_native).items()):
    if _name in __all__ and isinstance(_type, type):
        if dataclasses.is_dataclass(_type):
            _make_value(_type, _name)
        for _variant, _class in list(vars(_type).items()):
            if isinstance(_class, type) and dataclasses.is_dataclass(_class):
                _make_value(_class, f"{_name}.{_variant}")

# A thread that calls Python while the interpreter exits would abort the process.
atexit.register(_native.shut_down)
