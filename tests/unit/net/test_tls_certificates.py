"""Certificates that are near their end, or past it: looked at once a day, and told of."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from twisted.internet.ssl import CertificateOptions
from twisted.internet.task import Clock
from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogPublisher

from nuntwist.errors import StartError
from nuntwist.net.tls import (
    CHECK_SECONDS,
    WARNING,
    Certificates,
    ReloadableContext,
    read_context,
)
from tests.support.inputs.certificates import DAY, Authority

HOUR = timedelta(hours=1)
MEND = "; replace it and send SIGHUP"


class Place:
    """A node's certificate that is valid for some time from now on, and a clock."""

    def __init__(
        self, where: Path, ends: timedelta, begins: timedelta = -DAY, authority: str = ""
    ) -> None:
        self.signer = Authority(where / "ca")
        self.where = where
        key, cert = self.signer.issue(where, begins, ends)
        self.endpoint = f"ssl:0:privateKey={key}:certKey={cert}"
        self.clock = Clock()
        self.clock.wall = self.now
        # What is signed now begins a little later than the test does.
        self.began = datetime.now(UTC).timestamp() + 60.0
        self.certificates = Certificates(self.clock, authority)
        self.context = ReloadableContext(read_context(self.endpoint))

    def now(self) -> float:
        return self.began + self.clock.seconds()

    def keep(self) -> None:
        self.certificates.add(self.endpoint, self.context, "NUN_WS_ADDR")

    def days(self, number: int) -> None:
        self.clock.pump([CHECK_SECONDS] * number)


@pytest.fixture
def told() -> Iterator[list[str]]:
    """What is logged as a warning, or worse."""
    lines: list[str] = []

    def note(event: LogEvent) -> None:
        if event["log_level"] >= LogLevel.warn:
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(note)
    yield lines
    globalLogPublisher.removeObserver(note)


def test_once_a_day_from_two_weeks_before_its_end(tmp_path: Path, told: list[str]) -> None:
    place = Place(tmp_path, WARNING + 2 * DAY + HOUR)
    place.keep()
    place.certificates.start()
    place.days(2)
    assert told == []
    place.days(1)
    (line,) = told
    assert line.startswith(f"the certificate of {place.endpoint} expires in 13 days, on")
    assert line.endswith(f" UTC{MEND}")
    place.days(12)
    assert len(told) == 13
    assert " expires in 1 day, on 20" in told[-1]
    place.days(2)
    assert " is valid from 20" in told[-1]
    assert told[-1].endswith(MEND)
    place.certificates.stop()
    assert place.clock.getDelayedCalls() == []
    place.certificates.stop()


def test_at_the_start(tmp_path: Path, told: list[str]) -> None:
    Place(tmp_path, DAY, begins=DAY / 2).keep()
    Place(tmp_path, DAY).keep()
    assert " is valid from 20" in told[0]
    assert " expires in 0 days, on 20" in told[1]
    assert len(told) == 2


def test_a_new_one_ends_it(tmp_path: Path, told: list[str]) -> None:
    place = Place(tmp_path, DAY)
    place.keep()
    place.certificates.start()
    place.signer.issue(tmp_path, ends=90 * DAY)
    place.days(1)
    # It is on the disk, and nobody has been told to read it.
    assert len(told) == 2
    place.certificates.reload()
    place.days(10)
    assert len(told) == 2
    # A new one that is no better is told of as it is read.
    place.signer.issue(tmp_path, ends=20 * DAY)
    place.certificates.reload()
    assert len(told) == 3
    assert " expires in 8 days, on 20" in told[2]
    place.certificates.stop()


def test_the_authority_of_the_nodes(tmp_path: Path, told: list[str]) -> None:
    roots = tmp_path / "roots"
    roots.mkdir()
    (roots / "one.pem").write_bytes(Authority(tmp_path / "one", ends=DAY / 2).file.read_bytes())
    place = Place(tmp_path, 90 * DAY, authority=str(roots))
    place.certificates.check_authority()
    (line,) = told
    assert "the authority for nodes (NUN_PEER_CA) expires in 0 days, on" in line
    assert line.endswith("; add a new one to it on all nodes, and send SIGHUP")
    # An old one beside a new one may end.
    (roots / "two.pem").write_bytes(Authority(tmp_path / "two", ends=90 * DAY).file.read_bytes())
    place.certificates.start()
    place.days(3)
    assert len(told) == 1
    for file in roots.iterdir():
        file.unlink()
    place.days(1)
    assert told[1] == (
        f"NUN_PEER_CA is {roots}: there is no certificate in it; the listeners keep what they"
        " have read before"
    )
    with pytest.raises(StartError, match=r"NUN_PEER_CA is '.+': there is no certificate in it\."):
        place.certificates.check_authority()
    place.certificates.stop()


def test_what_asks_is_made_anew_too(tmp_path: Path, told: list[str]) -> None:
    place = Place(tmp_path, 90 * DAY)
    place.context = ReloadableContext(read_context(place.endpoint), str(place.signer.file))
    place.keep()
    place.certificates.reload()
    assert place.context.current.verify
    place.signer.file.unlink()
    place.certificates.reload()
    assert [line.partition(f"{place.endpoint} ")[2] for line in told] == [
        "cannot be reloaded: no such file or directory; the previous one stays in use"
    ]


def test_one_that_another_package_keeps(tmp_path: Path, told: list[str]) -> None:
    place = Place(tmp_path, DAY)
    place.context.current = CertificateOptions()
    place.keep()
    place.certificates.check_expiry()
    assert told == []


def test_the_expiry_is_that_of_the_certificate_in_use(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "root", ends=50 * DAY)
    place = Place(tmp_path, 20 * DAY, authority=str(authority.file))
    place.certificates.check_authority()
    place.keep()

    def days_left() -> dict[str, int]:
        expiries = place.certificates.expiries().items()
        return {name: round((end - place.clock.wall()) / 86_400) for name, end in expiries}

    place.signer.issue(tmp_path, ends=90 * DAY)
    assert days_left() == {"NUN_WS_ADDR": 20, "NUN_PEER_CA": 50}
    place.certificates.reload()
    assert days_left() == {"NUN_WS_ADDR": 90, "NUN_PEER_CA": 50}
