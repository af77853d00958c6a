"""``sslrootcert=system`` verifies a real PostgreSQL with the authorities that Python trusts."""

import shutil
import ssl
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from nuntwist.base.postgresql import PostgresConnector
from tests.support.inputs.certificates import Authority
from tests.support.servers.postgresql import Postgres


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def url(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Postgres() as server:
        server.use_tls(*authority.issue(tmp_path_factory.mktemp("server")))
        yield server.url


@pytest.fixture(autouse=True)
def system(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let Python, and only Python, find the server's authority."""
    for variable in ("SSL_CERT_FILE", "SSL_CERT_DIR", "PGSSLMODE", "PGSSLROOTCERT"):
        monkeypatch.delenv(variable, raising=False)
    let_python_find(monkeypatch, cafile=str(authority.file))


def let_python_find(monkeypatch: pytest.MonkeyPatch, **found: str | None) -> None:
    paths = ssl.get_default_verify_paths()._replace(**found)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)


def connect(url: str) -> None:
    with PostgresConnector(url, "NUN_OPLOG").connect() as connection:
        assert connection.pgconn.ssl_in_use


@pytest.mark.parametrize(
    ("query", "variables"),
    [
        ("sslrootcert=system", {}),
        ("sslrootcert=system&sslmode=verify-full", {"PGSSLMODE": "require"}),
        ("sslrootcert=system", {"PGSSLMODE": "verify-full", "SSL_CERT_DIR": ""}),
        ("", {"PGSSLROOTCERT": "system"}),
        ("sslmode=verify-full", {"PGSSLROOTCERT": "system"}),
    ],
)
def test_the_authority_and_the_name_are_verified(
    url: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, query: str, variables: dict[str, str]
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    connect(f"{url}?{query}")
    with pytest.raises(psycopg.OperationalError, match="does not match host name"):
        connect(f"{url}?hostaddr=127.0.0.1&host=localhost&{query}".rstrip("&"))
    let_python_find(monkeypatch, cafile=str(Authority(tmp_path, "other").file))
    with pytest.raises(psycopg.OperationalError, match="certificate verify failed"):
        connect(f"{url}?{query}")


@pytest.mark.parametrize("mode", ["disable", "prefer", "require", "verify-ca"])
def test_a_weaker_mode_is_refused(url: str, monkeypatch: pytest.MonkeyPatch, mode: str) -> None:
    with pytest.raises(psycopg.OperationalError, match="weak sslmode"):
        connect(f"{url}?sslrootcert=system&sslmode={mode}")
    monkeypatch.setenv("PGSSLMODE", mode)
    with pytest.raises(psycopg.OperationalError, match="weak sslmode"):
        connect(f"{url}?sslrootcert=system")


def test_authorities_that_the_operator_names_replace_those_of_python(
    url: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    other = Authority(tmp_path, "other")
    services = tmp_path / "services"
    services.write_text(f"[private]\nsslrootcert={other.file}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(services))
    monkeypatch.setenv("PGSSLROOTCERT", "system")
    for query in (f"sslrootcert={other.file}", "service=private"):
        with pytest.raises(psycopg.OperationalError, match="certificate verify failed"):
            connect(f"{url}?sslmode=verify-full&{query}")
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    with pytest.raises(psycopg.OperationalError, match="certificate verify failed"):
        connect(url)


def test_a_python_without_a_file_of_authorities_uses_the_bundle_in_its_directory(
    url: str, authority: Authority, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    let_python_find(monkeypatch, cafile=None, capath=str(tmp_path))
    with pytest.raises(psycopg.OperationalError, match="certificate verify failed"):
        connect(f"{url}?sslrootcert=system")
    shutil.copy(authority.file, tmp_path / "ca-certificates.crt")
    connect(f"{url}?sslrootcert=system")
