"""Certificates are checked daily, with a warning when they are expired or about to expire."""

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
    """A node's certificate with a given validity period, and a fake clock."""

    def __init__(
        self, where: Path, ends: timedelta, begins: timedelta = -DAY, authority: str = ""
    ) -> None:
        self.signer = Authority(where / "ca")
        self.where = where
        key, cert = self.signer.issue(where, begins, ends)
        self.endpoint = f"ssl:0:privateKey={key}:certKey={cert}"
        self.clock = Clock()
        self.clock.wall = self.now
        # Start the clock a minute ahead, so that certificates issued during the test are valid.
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
def log_lines() -> Iterator[list[str]]:
    """The messages that are logged at level warning or above."""
    lines: list[str] = []

    def note(event: LogEvent) -> None:
        if event["log_level"] >= LogLevel.warn:
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(note)
    yield lines
    globalLogPublisher.removeObserver(note)


def test_a_warning_is_logged_daily_from_two_weeks_before_expiry(
    tmp_path: Path, log_lines: list[str]
) -> None:
    place = Place(tmp_path, WARNING + 2 * DAY + HOUR)
    place.keep()
    place.certificates.startService()
    place.days(2)
    assert log_lines == []
    place.days(1)
    (line,) = log_lines
    assert line.startswith(f"the certificate of {place.endpoint} expires in 13 days, on")
    assert line.endswith(f" UTC{MEND}")
    place.days(12)
    assert len(log_lines) == 13
    assert " expires in 1 day, on 20" in log_lines[-1]
    place.days(2)
    assert " is valid from 20" in log_lines[-1]
    assert log_lines[-1].endswith(MEND)
    place.certificates.stopService()
    assert place.clock.getDelayedCalls() == []
    place.certificates.stopService()


def test_an_expiring_or_not_yet_valid_certificate_is_reported_at_startup(
    tmp_path: Path, log_lines: list[str]
) -> None:
    Place(tmp_path, DAY, begins=DAY / 2).keep()
    Place(tmp_path, DAY).keep()
    assert " is valid from 20" in log_lines[0]
    assert " expires in 0 days, on 20" in log_lines[1]
    assert len(log_lines) == 2


def test_reloading_a_new_certificate_ends_the_warnings(
    tmp_path: Path, log_lines: list[str]
) -> None:
    place = Place(tmp_path, DAY)
    place.keep()
    place.certificates.startService()
    place.signer.issue(tmp_path, ends=90 * DAY)
    place.days(1)
    # The new certificate is on disk but has not been reloaded, so the warning repeats.
    assert len(log_lines) == 2
    place.certificates.reload()
    place.days(10)
    assert len(log_lines) == 2
    # A new certificate that also expires soon is reported when it is loaded.
    place.signer.issue(tmp_path, ends=20 * DAY)
    place.certificates.reload()
    assert len(log_lines) == 3
    assert " expires in 8 days, on 20" in log_lines[2]
    place.certificates.stopService()


def test_an_expiring_or_missing_peer_ca_is_reported(tmp_path: Path, log_lines: list[str]) -> None:
    roots = tmp_path / "roots"
    roots.mkdir()
    (roots / "one.pem").write_bytes(Authority(tmp_path / "one", ends=DAY / 2).file.read_bytes())
    place = Place(tmp_path, 90 * DAY, authority=str(roots))
    place.certificates.check_authority()
    (line,) = log_lines
    assert "the authority for nodes (NUN_PEER_CA) expires in 0 days, on" in line
    assert line.endswith("; add a new one to it on all nodes, and send SIGHUP")
    # An old CA certificate may expire if there is a newer one beside it.
    (roots / "two.pem").write_bytes(Authority(tmp_path / "two", ends=90 * DAY).file.read_bytes())
    place.certificates.startService()
    place.days(3)
    assert len(log_lines) == 1
    for file in roots.iterdir():
        file.unlink()
    place.days(1)
    assert log_lines[1] == (
        f"NUN_PEER_CA is {roots}: there is no certificate in it; the listeners keep what they"
        " have read before"
    )
    with pytest.raises(StartError, match=r"NUN_PEER_CA is '.+': there is no certificate in it\."):
        place.certificates.check_authority()
    place.certificates.stopService()


def test_a_reload_keeps_verifying_peers_and_reports_a_missing_ca_file(
    tmp_path: Path, log_lines: list[str]
) -> None:
    place = Place(tmp_path, 90 * DAY)
    place.context = ReloadableContext(read_context(place.endpoint), str(place.signer.file))
    place.keep()
    place.certificates.reload()
    assert place.context.current.verify
    place.signer.file.unlink()
    place.certificates.reload()
    assert [line.partition(f"{place.endpoint} ")[2] for line in log_lines] == [
        "cannot be reloaded: no such file or directory; the previous one stays in use"
    ]


def test_a_certificate_managed_by_another_package_is_not_checked(
    tmp_path: Path, log_lines: list[str]
) -> None:
    place = Place(tmp_path, DAY)
    place.context.current = CertificateOptions()
    place.keep()
    place.certificates.check_expiry()
    assert log_lines == []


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
