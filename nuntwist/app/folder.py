"""Loads an application: a folder with ``rules.toml``, ``public/`` and perhaps ``functions.py``."""

import os
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from nuntwist.app import App
from nuntwist.app.loading import load_app
from nuntwist.base.text import NotText, decode_text
from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.model.access.rules import parser
from nuntwist.model.catalogue import Catalogue

RULES_FILE: Final = "rules.toml"

_logger = Logger()


def app_plugins(config: NodeConfig) -> list[App]:
    """Return the functions of the configured application, if there are any, as plugins.

    :raise StartError: if the folder is not an application, or its functions cannot be loaded.
    """
    if not config.app:
        return []
    if not os.path.isfile(os.path.join(config.app, RULES_FILE)):
        raise StartError(f"{config.app} is not an application, because it has no {RULES_FILE}.")
    app = load_app(config.app)
    if app is None:
        return []
    if app.database not in (None, config.app_database):
        raise StartError(
            f"App(...) names the database {app.database}, but the application's database is"
            f" {config.app_database}: write App(), and choose the database with --db."
        )
    app.database = config.app_database
    return [app]


def warn_of_env_file(config: NodeConfig) -> None:
    """Log a warning if the application has a ``.env``. ``nun-db dev`` and the test fixture pass
    its variables to the node, and hide the warnings of this module."""
    if config.app and os.path.isfile(os.path.join(config.app, ".env")):
        _logger.warn(".env is not read; set its variables in the environment")


def warn_of_other_rules(config: NodeConfig, catalogue: Catalogue) -> None:
    """Log a warning if the database's access rules differ from the application's ``rules.toml``.

    A node of a replica set never stores that file, because a restart with an old folder would
    revert the rules of all nodes. A single node keeps rules that were set after its deployment.
    """
    if not config.app:
        return
    file = Path(config.app, RULES_FILE)
    try:
        text = decode_text(file.read_bytes(), str(file))
    except OSError as error:
        _logger.warn("{file} cannot be read: {why}", file=str(file), why=error.strerror)
        return
    except NotText as error:
        _logger.warn("{problem}", problem=str(error))
        return
    database = catalogue.by_name.get(config.app_database.encode())
    if database is None or parser.text_of(database) != text:
        _logger.warn(
            "the database {name} does not have the rules of {file}; if the file is current, run"
            " nun-db apply --db {name} {folder}",
            name=config.app_database,
            file=str(file),
            folder=config.app,
        )
