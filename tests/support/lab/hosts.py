"""Runs the lab's servers, each in a network namespace, and breaks and repairs them.

::

    Chromium ── Caddy ── bridge ─┬─ three instances
                                 ├─ PostgreSQL, its synchronous standby, and a spare host
                                 └─ S3

The bridge, Chromium, Caddy and the calling thread share a private network, so the lab and other
tests cannot disturb each other. A broken instance stays in the DNS.
"""

import itertools
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import httpx
import pytest

from tests.support.browsers.browser import CHROMIUM, chromium
from tests.support.browsers.domain import Mail, served
from tests.support.lab.ledger import check_ledger
from tests.support.lab.pages import ACTIVITIES, LabPage, write_application
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.instances import Served
from tests.support.processes.namespaces import Network, private_network, why_not
from tests.support.servers.load_balancer import load_balancer, sticky_cookie
from tests.support.servers.postgresql import PASSWORD, Postgres
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, WEED, Seaweed

# The numbers of the hosts in the lab's network.
INSTANCES = (0, 1, 2)
POSTGRES, STANDBY, SPARE, S3 = 3, 4, 5, 6

FAULTS = ("killed", "silent", "frozen")
HTTP_PORT, METRICS_PORT, POSTGRES_PORT, PROXY_PORT = 3013, 3015, 5432, 8443
ORIGIN = f"https://localhost:{PROXY_PORT}"
ADMIN = ("admin", "a-long-password")


@contextmanager
def running_lab(directory: Path, **settings: str) -> Iterator[Lab]:
    """Start a lab, or skip the test if this machine cannot run one.

    :param directory: an empty folder for the application, and for the instances and their logs.
    :param settings: additional environment variables of the instances.
    """
    if reason := why_not():
        pytest.skip(reason)
    if not (WEED and CHROMIUM):
        pytest.skip("the lab needs SeaweedFS and Chromium")
    with private_network(), ExitStack() as stack:
        yield Lab(directory, stack, settings)


class Lab:
    """Three instances behind the proxy, with one signed-in page for each.

    :ivar network: can also cut a single route, as in ``network.part(0, POSTGRES)``.
    :ivar instances: the instances, by the numbers of their hosts; likewise ``postgres``.
    :ivar http: an HTTP client with the credentials of the admin.
    :ivar acknowledged: the keys of all acknowledged writes, up to the last :meth:`stop_pages`.
    """

    def __init__(self, directory: Path, stack: ExitStack, settings: dict[str, str]) -> None:
        self._directory = directory
        self._stack = stack
        self._faults: dict[int, str] = {}
        self._starts = itertools.count()
        self.acknowledged: list[str] = []
        self.instances: dict[int, Served] = {}
        self.postgres: dict[int, Postgres] = {}
        self.network = Network(S3 + 1)
        stack.callback(self.network.close)
        client = httpx.Client(auth=ADMIN, trust_env=False, verify=False, timeout=LIMIT)
        self.http = stack.enter_context(client)
        self.s3 = Seaweed(directory / "s3", self.network.hosts[S3])
        stack.push(self.s3)
        # SeaweedFS mostly waits during its long start, so everything else starts meanwhile.
        with ThreadPoolExecutor() as pool:
            s3_start = pool.submit(self._start_s3)
            self._start_postgres()
            self._app = write_application(directory / "app")
            self._settings = self._default_settings() | settings
            for host in INSTANCES:
                self.start_instance(host)
            self.pages = self._sign_in_pages()
            # Opening a profile takes seconds on a busy machine, which must not count as an outage.
            self._newcomer = self.new_page()
            s3_start.result()

    def _start_s3(self) -> None:
        with self.network.inside(S3):
            self.s3.start()

    def _start_postgres(self) -> None:
        with self.network.inside(POSTGRES):
            server = Postgres(port=POSTGRES_PORT, host=self.network.hosts[POSTGRES])
        self.postgres[POSTGRES] = self._stack.enter_context(server)
        # With this setting, ``delay_commits`` can slow the commits down.
        server.sql("ALTER ROLE nuntwist SET synchronous_commit = remote_apply")
        self._add_standby(STANDBY, of=POSTGRES)

    def _add_standby(self, host: int, of: int) -> None:
        with self.network.inside(host):
            standby = self.postgres[of].add_standby(POSTGRES_PORT, self.network.hosts[host])
        self.postgres[host] = self._stack.enter_context(standby)

    def _default_settings(self) -> dict[str, str]:
        addresses = self.network.hosts
        servers = f"{addresses[POSTGRES]},{addresses[STANDBY]}"
        mail = self._stack.enter_context(served(Mail, self.network.bridge_address))
        return {
            "NUN_USER": ADMIN[0],
            "NUN_PWD": ADMIN[1],
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "NUN_OPLOG": f"postgresql://nuntwist:{PASSWORD}@{servers}/nuntwist",
            "NUN_FILES": f"s3://{BUCKET}/files",
            "NUN_S3_API_URL": f"http://{addresses[S3]}:{self.s3.address[1]}",
            "NUN_S3_KEY_ID": KEY_ID,
            "NUN_S3_SECRET_KEY": SECRET,
            "NUN_TRUSTED_PROXIES": self.network.bridge_address,
            "NUN_METRICS_ADDR": f"0.0.0.0:{METRICS_PORT}",
            "ACCOUNTS_ORIGIN": ORIGIN,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{mail}",
        }

    def start_instance(self, host: int) -> None:
        """Start an instance with an empty disk, without waiting for it."""
        directory = self._directory / f"host{host}-start{next(self._starts)}"
        address = self.network.hosts[host]
        with self.network.inside(host):
            instance = Served(self._app, directory, address, HTTP_PORT, **self._settings)
        self.instances[host] = self._stack.enter_context(instance)

    def _sign_in_pages(self) -> list[LabPage]:
        addresses = [instance.host for instance in self.instances.values()]
        proxy = load_balancer(self._directory, PROXY_PORT, lambda: addresses, HTTP_PORT)
        self._stack.enter_context(proxy)
        self._browser = self._stack.enter_context(chromium())
        self.wait_until_ready()
        pages = [self.new_page() for _ in INSTANCES]
        for number, page in enumerate(pages):
            page.sign_in(f"user{number}@example.com")
        return pages

    def wait_until_ready(self) -> None:
        """Wait until all instances are ready."""
        urls = [f"{instance.ready().url}/readyz" for instance in self.instances.values()]
        wait_until(lambda: all(self.http.get(url).is_success for url in urls), "the instances")

    def host_of(self, role: str) -> int:
        """Return the host of ``PostgreSQL``, ``S3``, the ``primary`` or a ``secondary``."""
        hosts = {"PostgreSQL": POSTGRES, "S3": S3}
        for host in self.instances.keys() - self._faults.keys():
            metrics = self.http.get(f"http://{self.network.hosts[host]}:{METRICS_PORT}/metrics")
            is_primary = "\nnuntwist_is_primary 1" in metrics.text
            hosts["primary" if is_primary else "secondary"] = host
        return hosts[role]

    # -- faults --------------------------------------------------------------------------------

    def break_host(self, host: int, fault: str) -> None:
        """Let a host fail until :meth:`repair`.

        :param fault: ``killed`` ends its processes, so its kernel refuses connections. ``silent``
            drops all its packets. ``frozen`` stops its processes, so its kernel still accepts
            connections and data.
        """
        self._faults[host] = fault
        if fault == "silent":
            self.network.silence(host)
        else:
            self.network.signal(host, {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}[fault])

    def delay_commits(self, seconds: float) -> None:
        """Make each commit of PostgreSQL take this long."""
        standby = self.postgres[STANDBY]
        standby.sql(f"ALTER SYSTEM SET recovery_min_apply_delay = {int(seconds * 1000)}")
        standby.sql("SELECT pg_reload_conf()")

    def fail_over(self) -> None:
        """Promote the standby, and give it a synchronous standby, as the runbook says."""
        self.postgres[STANDBY].promote()
        self._add_standby(SPARE, of=STANDBY)

    def repair(self) -> None:
        """End all faults, restart what was killed, and undo a failover of PostgreSQL."""
        has_failed_over = SPARE in self.postgres
        if has_failed_over:
            # The old primary must never come back.
            self.postgres.pop(POSTGRES).close()
            self._faults.pop(POSTGRES, None)
        self.network.heal()
        while self._faults:
            host, fault = self._faults.popitem()
            if fault == "killed":
                self._restart(host)
            elif fault == "frozen":
                self.network.signal(host, signal.SIGCONT)
        if has_failed_over:
            self._fail_back()

    def _restart(self, host: int) -> None:
        if host in INSTANCES:
            self.start_instance(host)
        elif host == S3:
            self.s3.kill()
            self._start_s3()
        else:
            self.postgres[host].crash()
            with self.network.inside(host):
                self.postgres[host].start()

    def _fail_back(self) -> None:
        self.postgres.pop(SPARE).close()
        self._add_standby(POSTGRES, of=STANDBY)
        self.postgres.pop(STANDBY).close()
        self.postgres[POSTGRES].promote()
        self._add_standby(STANDBY, of=POSTGRES)

    # -- pages ---------------------------------------------------------------------------------

    def new_page(self) -> LabPage:
        """Return the empty page of a new visitor."""
        return LabPage(self._browser, ORIGIN)

    def load_from(self, host: int, page: LabPage) -> None:
        """Connect a page to the instance on a host."""
        cookie = sticky_cookie(self.network.hosts[host], HTTP_PORT)
        wait_until(partial(page.load_from, cookie), "the proxy to use the instance")

    def write(self, host: int, key: str, value: object) -> None:
        """Set a key as the admin, as soon as the instance on a host accepts that."""
        url = f"{self.instances[host].url}/v1/db/app/keys/{key}"
        wait_until(lambda: self.http.put(url, json=value).is_success, "a write")

    def start_pages(self) -> None:
        """Connect the page ``pages[N]`` to the instance on host N, and start its activities."""
        self.wait_until_ready()
        for host, page in zip(itertools.cycle(INSTANCES), self.pages):
            self.load_from(host, page)
        began = time.time()
        for page in self.pages:
            page.start()
        for page in self.pages:
            page.seconds_until_resumed("upload", began)

    def measure_recovery(self, began: float | None = None) -> dict[str, float]:
        """Return the seconds from ``began``, or from now, until each activity works on all pages,
        and until a ``newcomer`` who arrives now is online."""
        began = began or time.time()
        self._newcomer.load()
        seconds = {"newcomer": time.time() - began}
        self._newcomer.tab.close()
        self._newcomer = self.new_page()
        for activity in ACTIVITIES:
            delays = [page.seconds_until_resumed(activity, began) for page in self.pages]
            seconds[activity] = max(delays)
        return seconds

    def stop_pages(self) -> None:
        """End the activities, and assert that no write has failed and nobody was signed out."""
        for page in self.pages:
            self.acknowledged += page.stop()

    def check_writes(self) -> None:
        """Assert that every instance has every acknowledged write exactly once."""
        self.wait_until_ready()
        for instance in self.instances.values():
            check_ledger(self.acknowledged, self._stored_writes(instance))

    def _stored_writes(self, instance: Served) -> dict[str, int]:
        url = f"{instance.url}/v1/db/app/keys"
        # An instance responds to a write only when it has all earlier writes too.
        wait_until(lambda: self.http.put(f"{url}/barrier", json=0).is_success, "a write")
        stored: dict[str, int] = {}
        query = {"pattern": "ledger/*"}
        while True:
            result = self.http.get(url, params=query).raise_for_status().json()
            stored |= {entry["key"]: entry["value"] for entry in result["entries"]}
            if not result["more"]:
                return stored
            query["after"] = result["next"]
