"""Sends classic commands over HTTP, one POST at a time, which a NunDB understands too.

Every failure becomes one sentence in a :class:`CliError`. What HTTP cannot carry is
refused before anything is sent, because the node would take it for another command.

The command line has nothing to do while it waits for an answer, so it blocks, without a reactor.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection, IncompleteRead
from typing import Final
from urllib.parse import SplitResult, urlsplit

import click

from nuntwist.cli.output import CliError

INVALID: Final = "invalid auth\n"
LEAST_SECONDS: Final = 60.0
"""The least timeout for a step of a transfer, which may wait for snapshots and for the disk."""
DROP_SECONDS: Final = 5.0
BATCH: Final = 200
"""Commands in one request."""
_SHOWN: Final = 200
"""How much of a refusal is shown, in characters."""
_LISTED: Final = re.compile(r"^(\S+) : (\w+)", re.MULTILINE)
_OTHER_NAME: Final = (62, 64)
"""What OpenSSL reports if a certificate is for another name or IP address."""


class Refused(CliError):
    """The node answered with an error.

    :ivar code: the HTTP status.
    """

    def __init__(self, sentence: str, code: int = 200) -> None:
        super().__init__(sentence)
        self.code = code


def word(text: str, option: str | None = None) -> str:
    """Check that a text can be sent as one word of a command. This also serves as a click type.

    :param option: the name of the option, for the error, if click does not know it.
    """
    if not text or re.search(r"[\s;]", text):
        reason = "it must be one word without spaces, line breaks or semicolons"
        raise click.BadParameter(reason, param_hint=option)
    return text


def exchange(
    url: SplitResult, tls: ssl.SSLContext | None, body: bytes, timeout: float
) -> tuple[int, bytes]:
    """Send one POST; return the status and the content of the answer.

    :param timeout: seconds without any data.
    """
    host, port = url.hostname or "", url.port
    connection = (
        HTTPConnection(host, port, timeout=timeout)
        if tls is None
        else HTTPSConnection(host, port, timeout=timeout, context=tls)
    )
    headers = {"Content-Type": "text/plain; charset=utf-8", "Connection": "close"}
    with closing(connection):
        connection.request("POST", url.path or "/", body, headers)
        response = connection.getresponse()
        return response.status, response.read()


@dataclass(frozen=True)
class RemoteNode:
    """A node that is reached over HTTP, and the credentials for it. All methods raise CliError.

    :ivar host: its URL.
    :ivar user: the name of the admin; empty for no login.
    :ivar ca_file: a PEM file of the certificates to trust; None for those of the system.
    :ivar timeout: seconds to wait for an answer.
    :ivar others: the URLs of further nodes of its set, for the subcommands on the Python client.
    """

    host: str
    user: str
    password: str
    ca_file: str | None
    timeout: float
    others: tuple[str, ...] = ()

    @property
    def urls(self) -> list[str]:
        """The URLs of all nodes that were named."""
        return [self.host, *self.others]

    @property
    def login(self) -> str:
        """The ``auth`` command; empty if there is no user."""
        if not self.user:
            return ""
        word(self.user, "--user")
        if re.search(r"[;\r\n]", self.password) or self.password != self.password.strip():
            raise CliError(
                "The password holds a semicolon, a line break or a space at an end,"
                " which cannot be sent over HTTP."
            )
        return f"auth {self.user} {self.password}"

    def post(self, commands: str, timeout: float) -> str:
        """Post commands; return the answer."""
        url, host = self._url(), self.host
        tls = self._tls() if url.scheme == "https" else None
        try:
            code, content = exchange(url, tls, commands.encode(), timeout)
        except TimeoutError:
            raise CliError(f"No answer from {host} within {timeout:g} s.") from None
        except ssl.SSLError as error:
            raise CliError(_tls_problem(host, error)) from None
        except socket.gaierror:
            raise CliError(f"Cannot reach {host}: its name is not known.") from None
        except (ConnectionResetError, BrokenPipeError, IncompleteRead):
            sentence = f"{host} closed the connection before its answer was complete."
            raise CliError(sentence) from None
        except HTTPException:
            raise CliError(f"{host} did not answer in HTTP.") from None
        except OSError as error:
            raise CliError(f"Cannot reach {host}: {error.strerror or error}.") from None
        text = content.decode("utf-8", "replace")
        if code != 200:
            reason = first_line(text)
            sentence = f"{host} answered with status {code}{reason and ': '}{reason}."
            raise Refused(sentence, code)
        return text

    def send(self, commands: str) -> str:
        """Send commands as the admin; return the answer without the part of ``auth``."""
        login, timeout = self.login, max(self.timeout, LEAST_SECONDS)
        answer = self.post(f"{login};{commands}" if login else commands, timeout)
        if login and answer.startswith(INVALID):
            raise Refused(f"{self.host} does not accept this user and password.")
        return answer.removeprefix("valid auth\n;") if login else answer

    def expect(self, command: str, form: re.Pattern[str]) -> re.Match[str]:
        """Send a command, and match its answer against ``form``."""
        answer = self.send(command)
        found = form.match(answer)
        if found is None:
            raise self.refusal(answer)
        return found

    def refusal(self, answer: str) -> Refused:
        """Make the exception for an error answer."""
        reason = first_line(answer.removeprefix("error ")) or "an empty answer"
        return Refused(f"{self.host} refused: {reason}.")

    def drop(self, command: str) -> None:
        """Send a command that abandons a transfer, and ignore a failure."""
        with suppress(CliError):
            self.post(f"{self.login};{command}", DROP_SECONDS)

    def databases(self) -> dict[str, str]:
        """The strategy of each database, by name."""
        answer = self.send("debug list-dbs")
        if not answer.startswith("dbs-list"):
            raise self.refusal(answer)
        return dict(_LISTED.findall(answer.partition("\n")[2]))

    def _url(self) -> SplitResult:
        try:
            url = urlsplit(self.host)
            (url.hostname or "").encode("idna")
            sound = url.scheme in ("http", "https") and url.hostname and url.port != 0
        except ValueError:
            sound = False
        if not sound or not url.path.isascii() or re.search(r"[\s\x00-\x1f\x7f]", self.host):
            raise CliError(f"{self.host!r} is not the URL of a node, as in http://127.0.0.1:3013.")
        if url.username is not None:
            raise CliError("The URL of a node holds no user and password: use --user and --pwd.")
        return url

    def _tls(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.ca_file is None:
            context.load_default_certs()
            return context
        # The errors of OpenSSL do not name the file.
        with open(self.ca_file, "rb"):
            try:
                context.load_verify_locations(self.ca_file)
            except ssl.SSLError:
                sentence = f"{self.ca_file} holds no certificate in PEM format, or a damaged one."
                raise CliError(sentence) from None
        return context


def _tls_problem(host: str, error: ssl.SSLError) -> str:
    if not isinstance(error, ssl.SSLCertVerificationError):
        reason = str(getattr(error, "reason", "")).replace("_", " ").lower()
        return f"Cannot speak TLS with {host}{reason and ': '}{reason}."
    if error.verify_code in _OTHER_NAME:
        return f"The certificate of {host} is for another name."
    return f"The certificate of {host} is not trusted; --ca-file names a file of those to trust."


def batches(texts: Iterable[str], size: int) -> Iterator[list[str]]:
    """Divide texts among requests.

    :param size: the most characters in one request; a longer text is sent alone.
    """
    batch: list[str] = []
    length = 0
    for text in texts:
        if batch and (len(batch) >= BATCH or length + len(text) > size):
            yield batch
            batch, length = [], 0
        batch.append(text)
        length += len(text)
    if batch:
        yield batch


def first_line(text: str) -> str:
    """Shorten an error answer, so that it can be printed inside a sentence."""
    line = next(iter(text.strip().splitlines()), "")
    return "".join(c for c in line if c.isprintable())[:_SHOWN].rstrip(".")
