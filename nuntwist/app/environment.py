"""Gives an application's code the same working directory and variables in every process.

The node cannot stay in the application's folder, because its own settings may have relative paths,
such as those of certificates that it reads again later.
"""

import contextlib
import os
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Any, override

from nuntwist.base.time_limit import TimeLimit
from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.server.children.supervision import BIN_DIRECTORY
from nuntwist.settings import DATA_FOLDER

# This module needs Unix, whereas `nun-db init` loads the present one on Windows too.
lazy from nuntwist.storage.data_directory import make_directory


def with_real_paths(config: NodeConfig) -> NodeConfig:
    """Resolve the application's folders, so that children that start later run the same release."""
    app_data = config.app_data or os.path.join(config.dbs_dir, DATA_FOLDER)
    return replace(config, app=os.path.realpath(config.app), app_data=os.path.realpath(app_data))


def prepare_environment(app_data: str) -> None:
    """Create the application's writable folder, and set ``NUN_APP_DATA`` and ``PATH``.

    :raise StartError: if the folder cannot be created.
    """
    try:
        make_directory(app_data)
    except OSError as error:
        raise StartError(
            f"NUN_APP_DATA, {app_data}, cannot be created: {error.strerror}."
        ) from None
    os.environ["NUN_APP_DATA"] = app_data
    if BIN_DIRECTORY not in os.get_exec_path():
        os.environ["PATH"] = os.pathsep.join([BIN_DIRECTORY, *os.get_exec_path()])


def call_in_folder[Result](folder: str, function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function with a folder as the working directory, if that folder still exists."""
    try:
        previous = os.getcwd()
        os.chdir(folder)
    except OSError:
        previous = os.curdir
    try:
        return function(*arguments)
    finally:
        with contextlib.suppress(OSError):
            os.chdir(previous)


class StepsInFolder(TimeLimit):
    """A time limit that runs queries, transactions and ``async`` jobs in their folder.

    :param names: the names of the application's functions.
    """

    def __init__(self, folder: str, names: Collection[str]) -> None:
        super().__init__()
        self._folder = folder
        self._names = names

    @override
    def run[Result](self, name: str, function: Callable[..., Result], *arguments: Any) -> Result:
        """Call a function under the time limit."""
        if name in self._names:
            return call_in_folder(self._folder, partial(super().run, name, function, *arguments))
        return super().run(name, function, *arguments)
