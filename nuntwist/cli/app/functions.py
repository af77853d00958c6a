"""Loads the functions of an application into a subcommand, with the variables of its ``.env``."""

import atexit
import os
import shutil
import tempfile
from pathlib import Path

from nuntwist import client
from nuntwist.app import App
from nuntwist.app.environment import call_in_folder, prepare_environment
from nuntwist.app.loading import load_app
from nuntwist.cli.output import CliError, printable
from nuntwist.client.env_file import env_file_variables


def load_functions(folder: Path) -> App | None:
    """Add an application's ``.env`` to the environment of this process, and import the module that
    defines its functions.

    :return: None if the application has no functions.
    :raise NodeError: if ``.env`` is invalid, or the functions cannot be loaded.
    """
    try:
        os.environ.update(env_file_variables(folder))
    except client.Invalid as error:
        raise CliError(printable(str(error))) from None
    # The import may write files, which must not end up among those of a running node.
    app_data = tempfile.mkdtemp(prefix="nuntwist-")
    atexit.register(shutil.rmtree, app_data, ignore_errors=True)
    prepare_environment(app_data)
    return call_in_folder(str(folder), load_app, folder.resolve())
