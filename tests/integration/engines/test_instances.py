"""``nun-db serve`` as instances on PostgreSQL: their start, the release command, and moving."""

import itertools
import re
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import httpx
import pytest

from nuntwist.client import Invalid, connect
from nuntwist.cluster.shared_log.losses import LOST
from tests.support.browsers.domain import Mail, served
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.instances import NUN_DB, START_LIMIT, Served, nun_db
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import ORIGIN, PHOTO_RULE, Visitor
from tests.support.servers.postgresql import PASSWORD, Postgres
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, WEED, Seaweed

USES_APP_DATA = """
import os, pathlib
pathlib.Path(os.environ["NUN_APP_DATA"], "cache").touch()
"""
SINGLE = {
    "NUN_USER": "admin",
    "NUN_PWD": "a-long-password",
    "ACCOUNTS_ORIGIN": ORIGIN,
    "ACCOUNTS_SIGN_UP": "open",
}
Serve = Callable[..., Served]
_numbers = itertools.count()


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@pytest.fixture
def settings(postgres: Postgres) -> dict[str, str]:
    """Return the environment of all instances of a new replica set."""
    return SINGLE | {
        "NUN_OPLOG": postgres.url,
        "NUN_SET_NAME": f"set{next(_numbers)}",
        "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
    }


@pytest.fixture
def app(tmp_path: Path) -> Path:
    assert nun_db("init", "--accounts", tmp_path / "notes")[0] == 0
    return tmp_path / "notes"


@pytest.fixture
def serve(app: Path) -> Iterator[Serve]:
    with ExitStack() as stack:
        mail = stack.enter_context(served(Mail))

        def serve(directory: Path | None = None, **variables: str) -> Served:
            directory = directory or app.with_name(f"data{next(_numbers)}")
            server = Served(app, directory, ACCOUNTS_MAIL=f"smtp://{mail}", **variables)
            return stack.enter_context(server)

        yield serve


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


def user_at(visitor: Visitor, server: Served) -> str:
    visitor.url = server.url
    return str(visitor.send("POST", "/accounts/token").json()["user"])


def test_instances_start_together_and_only_the_release_command_changes_the_rules(
    app: Path, serve: Serve, settings: dict[str, str], postgres: Postgres
) -> None:
    nowhere = f"http://127.0.0.1:{free_ports(1)[0]}"
    apply = ("--timeout=1", "apply", app)
    for options in (["--check"], []):
        status, output = nun_db(*apply, *options, **settings, NUN_URL=nowhere)
        assert (status, "has no data yet" in output) == (0, True)

    append(app / "functions.py", USES_APP_DATA)
    instances = [serve(**settings), serve(**settings), serve(**settings, NUN_WORKERS="2")]
    first, second, with_worker = (instance.ready() for instance in instances)
    logs = "".join(instance.log for instance in instances)
    assert logs.count("created the database app") == logs.count("stored the first rules") == 1
    assert len({instance.get("/accounts/keys").text for instance in instances}) == 1
    ann = Visitor(first.port)
    ann.sign_in()
    assert user_at(ann, second) == user_at(ann, with_worker)
    first.wait_for("is neither shared with the other instances nor kept")

    (port,) = re.findall(r"for other instances on 127.0.0.1:(\d+)", first.log)
    with socket.create_connection(("127.0.0.1", int(port)), LIMIT) as client:
        client.sendall(b"auth admin a-long-password\n")
        assert b"valid auth" not in client.makefile("rb").read()

    # Every process of an instance reports a frozen accounts server. The next server cannot
    # connect at first, so that this state lasts.
    with_worker.wait_for("worker 1 accepts clients")
    postgres.sql("ALTER ROLE nuntwist NOLOGIN")
    with_worker.accounts_server().suspend()
    lacks_accounts = {"not ready: the accounts server is not running\n"}
    wait_until(
        lambda: {with_worker.get("/readyz").text for _ in range(20)} == lacks_accounts, "503"
    )
    assert with_worker.get("/healthz").is_success
    with_worker.wait_for("the accounts server has not responded for 10 s, and is killed")
    assert re.search(r"(?m)^nuntwist_accounts_failing\S* 1", with_worker.get("/metrics").text)
    output = nun_db("status", **settings, NUN_URL=with_worker.url)[1]
    assert "its accounts server does not respond" in output
    postgres.sql("ALTER ROLE nuntwist LOGIN")
    wait_until(lambda: with_worker.get("/readyz").is_success, "the accounts server")
    metrics = with_worker.get("/metrics").text
    assert re.search(r"(?m)^nuntwist_accounts_restarts_total\S* 1", metrics)
    assert user_at(ann, with_worker).startswith("account:")

    old_rules = (app / "rules.toml").read_text()
    append(app / "rules.toml", "# release 2\n")
    status, output = nun_db(*apply, **settings, NUN_URL=nowhere)
    assert (status, "only a running instance can" in output) == (1, True)
    assert nun_db("apply", app, **settings, NUN_URL=second.url) == (0, "Set the rules of app.\n")
    with pytest.raises(Invalid, match="need S3 for files"):
        second.admin.set_rules("app", old_rules + PHOTO_RULE)
    for instance in instances:
        instance.stop()
        assert PASSWORD not in instance.log
    (app / "rules.toml").write_text(old_rules)
    old_release = serve(**settings).ready()
    assert old_release.admin.get_rules("app").endswith("# release 2\n")
    assert user_at(ann, old_release).startswith("account:")


def test_four_instances_fit_into_22_connections_and_one_that_lacks_some_waits(
    serve: Serve, settings: dict[str, str], postgres: Postgres
) -> None:
    postgres.sql(f"CREATE ROLE small LOGIN CONNECTION LIMIT 2 PASSWORD '{PASSWORD}'")
    postgres.sql("CREATE DATABASE small OWNER small")
    settings["NUN_OPLOG"] = postgres.url.replace("nuntwist", "small")
    first = serve(**settings).wait_for("it has no free connection")
    # These connections suffice for the node, but not for its accounts server.
    postgres.sql("ALTER ROLE small CONNECTION LIMIT 3")
    first.wait_for("The accounts server keeps trying")
    assert first.get("/accounts/keys").status_code == 502
    postgres.sql("ALTER ROLE small CONNECTION LIMIT 22")
    others = [serve(**settings) for _ in range(3)]
    instances = [instance.ready() for instance in (first, *others)]
    visitors = [Visitor(instance.port) for instance in instances * 6]
    emails = [f"user{number}@a.test" for number in range(len(visitors))]
    with ThreadPoolExecutor(len(visitors)) as threads:
        list(threads.map(Visitor.sign_in, visitors, emails))
    ((used,),) = postgres.sql("SELECT count(*) FROM pg_stat_activity WHERE usename = 'small'")
    assert used <= 20
    assert not any("no free connection" in instance.log for instance in others)


def test_a_banned_user_is_deleted_through_a_secondary(
    app: Path, serve: Serve, settings: dict[str, str]
) -> None:
    rules = (app / "rules.toml").read_text()
    bans = 'banned = ["exists deleted/{me}", "exists bans/{me}"]'
    (app / "rules.toml").write_text(rules.replace('banned = "exists deleted/{me}"', bans))
    primary = serve(**settings).ready()
    secondary = serve(**settings).ready()
    ann = Visitor(primary.port)
    ann.sign_in()
    user = user_at(ann, primary)
    with connect(primary.url, "app", user=SINGLE["NUN_USER"], token=SINGLE["NUN_PWD"]) as db:
        db.set(f"notes/{user}/1", "A note")
        db.set(f"bans/{user}", "Spam")
        assert ann.send("POST", "/accounts/delete", f"user={user}").status_code == 403
        status, output = nun_db("accounts", "delete", "-y", user, **secondary.variables)
        assert (status, db.get(f"notes/{user}/1")) == (0, None), output
    assert user_at(ann, primary) != user


@pytest.mark.campaign
def test_writes_that_a_failover_has_lost_are_recovered_or_given_up(
    serve: Serve, settings: dict[str, str], tmp_path: Path
) -> None:
    def note_at(server: Served) -> str:
        return nun_db("get", "-d", "app", "note", **settings, NUN_URL=server.url)[1].strip()

    def is_ready(server: Served) -> bool:
        with suppress(httpx.TransportError):
            return server.get("/readyz").is_success
        return False

    with Postgres() as primary:
        settings["NUN_OPLOG"] = primary.url
        old = serve(**settings).ready()
        ann = Visitor(old.port)
        ann.sign_in()
        user = user_at(ann, old)
        assert nun_db("set", "-d", "app", "note", "1", **settings, NUN_URL=old.url)[0] == 0
        with Postgres(primary) as standby:
            standby.promote()
            standby.crash()
            assert nun_db("set", "-d", "app", "note", "2", **settings, NUN_URL=old.url)[0] == 0
            primary.crash()
            standby.port = primary.port
            standby.start()

            old.wait_for("this node still has them")
            new = serve(**settings).wait_for("give them up with nun-db accept-loss")
            for instance in (old, new):
                assert instance.get("/readyz").text == f"not ready: {LOST}\n"
                assert instance.get("/healthz").is_success
            assert "this node lacks them" in nun_db("status", **settings, NUN_URL=new.url)[1]

            output = nun_db("backup-app", tmp_path / "shortened", **new.variables)[1]
            assert re.search("Warning: .* this node lacks them", output)

            backup = tmp_path / "recovery"
            assert nun_db("backup-app", backup, **old.variables)[0] == 0
            renamed = settings | {"NUN_SET_NAME": "recovered"}
            assert nun_db("restore-app", backup, **renamed)[0] == 0
            recovered = serve(**renamed).ready()
            assert (note_at(recovered), user_at(ann, recovered)) == ("2", user)

            assert nun_db("accept-loss", **settings)[0] == 0
            for instance in (old, new):
                instance.wait_for("the earlier data was moved")
                wait_until(partial(is_ready, instance), "the restart", START_LIMIT)
                assert (note_at(instance), user_at(ann, instance)) == ("1", user)
                assert "Traceback" not in instance.log


def test_an_instance_with_another_secret_does_not_touch_the_accounts(
    app: Path, serve: Serve, settings: dict[str, str], postgres: Postgres
) -> None:
    rules = (app / "rules.toml").read_text()
    (app / "rules.toml").write_text('[auth]\nanonymous = "600/hour"\n')
    serve(**settings).ready().stop()
    (app / "rules.toml").write_text(rules)
    stranger = serve(**settings | {"NUN_CLUSTER_SECRET": "the-secret-of-somebody-else"})
    assert stranger.process.wait(LIMIT) == 1
    assert "has another secret than this node" in stranger.log
    schema = f"nuntwist_accounts_{settings['NUN_SET_NAME']}"
    assert postgres.sql(f"SELECT to_regnamespace('{schema}')") == [(None,)]


def test_instances_that_cannot_reach_each_other_name_the_remedy(
    app: Path, serve: Serve, settings: dict[str, str]
) -> None:
    (app / "rules.toml").write_text('[auth]\nanonymous = "600/hour"\n')
    instances = []
    for _ in range(2):
        own, closed = (f"127.0.0.1:{port}" for port in free_ports(2))
        instances.append(serve(**settings, NUN_TCP_ADDR=own, NUN_EXTERNAL_ADDR=closed))
    remedy = "reaches PostgreSQL but not the primary instance"
    wait_until(lambda: any(remedy in instance.log for instance in instances), "the remedy")
    assert sorted(instance.get("/readyz").status_code for instance in instances) == [200, 503]


@pytest.mark.skipif(WEED is None, reason="SeaweedFS is not installed")
@pytest.mark.campaign
def test_an_application_moves_to_instances_and_back_and_its_users_stay_signed_in(
    app: Path, serve: Serve, settings: dict[str, str], postgres: Postgres, tmp_path: Path
) -> None:
    append(app / "rules.toml", PHOTO_RULE)
    single = serve(**SINGLE)
    without_bucket = serve(**settings)
    with Seaweed(tmp_path / "s3") as s3:
        assert without_bucket.process.wait(LIMIT) == 1
        assert "set NUN_FILES to the same s3://" in without_bucket.log
        settings |= {
            "NUN_FILES": f"s3://{BUCKET}/files",
            "NUN_S3_API_URL": f"http://127.0.0.1:{s3.address[1]}",
            "NUN_S3_KEY_ID": KEY_ID,
            "NUN_S3_SECRET_KEY": SECRET,
        }
        ann = Visitor(single.ready().port)
        ann.sign_in()
        ann.photo(upload="sunrise")
        user = user_at(ann, single)
        assert nun_db("backup-app", tmp_path / "there", **single.variables)[0] == 0
        single.stop()
        on_old_volume = serve(Path(single.variables["NUN_DBS_DIR"]), **settings)
        assert on_old_volume.process.wait(LIMIT) == 1
        assert "has the data of a single node" in on_old_volume.log

        # The first restore is killed between the keys and the accounts.
        restore = ("restore-app", tmp_path / "there")
        environment = clean_environment(**settings, PYTHONUNBUFFERED="1", TMPDIR=str(tmp_path))
        with subprocess.Popen([*NUN_DB, *restore], env=environment, stdout=subprocess.PIPE) as run:
            assert run.stdout.readline().startswith(b"restored 2 databases")
            run.kill()
        instance = serve(**settings).wait_for("is unfinished, so this instance waits")
        status, output = nun_db("--timeout=1", "apply", app, **settings, NUN_URL=instance.url)
        assert (status, "repeat nun-db restore-app" in output) == (1, True)
        assert "listening" not in instance.log
        status, output = nun_db(
            *restore, **settings | {"NUN_CLUSTER_SECRET": "another-long-secret"}
        )
        assert (status, "has another secret" in output) == (1, True)
        assert nun_db(*restore, **settings)[0] == 0
        assert user_at(ann, instance.ready()) == user
        assert "cannot be reached" not in instance.log
        assert ann.photo() == "sunrise"
        assert "Restore under an unused NUN_SET_NAME" in nun_db(*restore, **settings)[1]

        follower = serve(**settings).ready()
        assert user_at(ann, follower) == user
        ann.photo(upload="sunset")
        backup = ("backup-app", tmp_path / "back")
        for wrong in ({"NUN_SET_NAME": "other"}, {"ACCOUNTS_POSTGRES_URL": f"{postgres.url}x"}):
            status, output = nun_db(*backup, **follower.variables | wrong)
            assert (status, "is incomplete" in output) == (1, True)
        output = nun_db("restore-app", tmp_path / "back", **settings | {"NUN_SET_NAME": "other"})[1]
        assert "the backup lacks accounts.zip" in output
        assert nun_db(*backup, **follower.variables, NUN_URL="http://balancer.invalid")[0] == 0

    volume = tmp_path / "new-volume"
    volume.mkdir()
    assert nun_db("restore-app", "-f", tmp_path / "back", **SINGLE, NUN_DBS_DIR=str(volume))[0] == 0
    assert user_at(ann, serve(volume, **SINGLE).ready()) == user
    assert ann.photo() == "sunset"
