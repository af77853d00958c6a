"""Chooses the password of a node's admin: the configured one, or else the local password."""

import secrets
from dataclasses import dataclass, field
from pathlib import Path

from twisted.logger import Logger

from nuntwist.local_password import NoLocalPassword, ensure_password, password_file


@dataclass(eq=False)
class AdminPassword:
    """The password of a node's admin.

    :ivar text: the password. If none is configured, it is empty until :meth:`load`.
    """

    text: str = field(repr=False)
    _file: Path | None = None
    _problem: str | None = None

    def load(self) -> None:
        """Read or create the local password, if there is no password yet. If that fails, choose a
        password that nobody knows, so that the node still serves tokens and visitors."""
        if self.text:
            return
        try:
            self._file = password_file()
            self.text = ensure_password(self._file)
        except NoLocalPassword as error:
            self._problem = str(error)
            self.text = secrets.token_hex(16)

    def log(self, user: str, logger: Logger) -> None:
        """Say where the local password is, or why the node has none."""
        if self._problem is not None:
            logger.warn(
                "this node has no admin, and cannot join other nodes, because {problem}: correct"
                " that, or set NUN_USER and NUN_PWD",
                problem=self._problem,
            )
        elif self._file is not None:
            logger.info(
                "without credentials, the admin is {user}, with the password in {file}",
                user=user,
                file=str(self._file),
            )
