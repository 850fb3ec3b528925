"""document.py FOLDER: writes the reference of the installed `concordat` package with pdoc. scripts/api-docs.sh runs it."""

import inspect
import sys
import typing
from pathlib import Path

import concordat
import pdoc
import pdoc.render
from concordat import _native


class Default:
    def __repr__(self) -> str:
        return "..."


def hide_sentinel(function: typing.Any) -> None:
    """UniFFI gives an optional parameter the type `object` and a sentinel as its default."""
    function.__defaults__ = tuple(Default() if value is _native._DEFAULT else value for value in function.__defaults__ or ())
    function.__kwdefaults__ = {name: Default() if value is _native._DEFAULT else value for name, value in (function.__kwdefaults__ or {}).items()}
    for name, annotation in function.__annotations__.items():
        if isinstance(annotation, str):
            function.__annotations__[name] = annotation.replace("typing.Union[object, ", "typing.Union[")


def main(folder: Path) -> None:
    concordat.__all__ = sorted(name for name in concordat.__all__ if not name.endswith(("Protocol", "Impl")))
    for name in concordat.__all__:
        public = getattr(concordat, name)
        for attribute, member in list(vars(public).items()) if isinstance(public, type) else []:
            if isinstance(member, type) and issubclass(member, public):
                # pdoc lists the fields of a variant only if it is a nested class.
                member.__name__, member.__qualname__ = attribute, f"{name}.{attribute}"
                vars(public).get("__annotations__", {}).pop(attribute, None)
            elif attribute.startswith("is_") and attribute[3:].isupper():
                # Each of these also exists in lower case.
                member.__doc__ = "@private"
            elif inspect.isfunction(function := inspect.unwrap(getattr(member, "__func__", member))):
                hide_sentinel(function)
    pdoc.render.configure(docformat="markdown", show_source=False)
    pdoc.pdoc("concordat", output_directory=folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
