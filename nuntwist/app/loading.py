"""Imports an application's functions, in a node or in its application process."""

import importlib.util
import os
import sys
import traceback
from pathlib import Path
from typing import Final

from nuntwist.app.application import App
from nuntwist.errors import StartError

FUNCTIONS_MODULE: Final = "functions"


def load_app(folder: str | os.PathLike[str]) -> App | None:
    """Import an application's ``functions.py``, or its package ``functions/``. That code may import
    other modules from the application's folder.

    :return: the module's variable ``app``; None if the folder has no functions.
    :raise StartError: if the import fails or defines no ``app``. The message names the failing
        line.
    """
    root = Path(folder).resolve()
    file = _functions_file(root)
    if file is None:
        return None
    # Add the folder at the end of sys.path, so that a file such as email.py does not shadow a
    # module of the standard library.
    if str(root) not in sys.path:
        sys.path.append(str(root))
    spec = importlib.util.spec_from_file_location(FUNCTIONS_MODULE, file)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    # Forget the submodules of any previously loaded application, so that they are imported again
    # and register their functions with the new ``app``.
    for name in tuple(sys.modules):
        if name.startswith(f"{FUNCTIONS_MODULE}."):
            del sys.modules[name]
    sys.modules[FUNCTIONS_MODULE] = module
    # Write no .pyc files. Python validates them by file size and modification time in seconds, so
    # it would miss a quick edit that keeps the size.
    previous = sys.dont_write_bytecode
    sys.dont_write_bytecode = True
    try:
        exec(compile(file.read_bytes(), file, "exec", dont_inherit=True), vars(module))
    except (Exception, SystemExit) as error:
        raise StartError(_describe(error, root, file)) from None
    finally:
        sys.dont_write_bytecode = previous
    app = getattr(module, "app", None)
    if not isinstance(app, App):
        raise StartError(f"{file} needs the line `app = App()`, with App from nuntwist.app.")
    return app


def _functions_file(root: Path) -> Path | None:
    """Return the file that defines an application's ``app``; None if there are no functions."""
    single_file = root / f"{FUNCTIONS_MODULE}.py"
    package = root / FUNCTIONS_MODULE
    package_file = package / "__init__.py"
    if single_file.exists() and package_file.exists():
        raise StartError(f"{root} has both functions.py and functions/__init__.py; remove one.")
    for file in (single_file, package_file):
        if file.exists():
            return file
    if any(package.glob("*.py")):
        raise StartError(
            f"{package} needs an __init__.py that has `app` and imports the other modules."
        )
    return None


def _describe(error: BaseException, root: Path, file: Path) -> str:
    """Format an error for the operator, with the file and line of the innermost stack frame that is
    in the application's own code."""
    places = [(frame.filename, frame.lineno) for frame in traceback.extract_tb(error.__traceback__)]
    message = str(error)
    if isinstance(error, SyntaxError):
        places.append((error.filename or "", error.lineno))
        message = error.msg
    if isinstance(error, ModuleNotFoundError):
        message = f"{message.rstrip('.')}. The interpreter is {sys.executable}"
    where = str(file)
    for name, line in places:
        # Skip library code: the application's folder may contain a virtual environment.
        if Path(name).is_relative_to(root) and "site-packages" not in name.removeprefix(str(root)):
            where = f"{name}, line {line}"
    return f"{where}: {type(error).__name__}: {message.rstrip('.')}."
