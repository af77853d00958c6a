"""A minimal Debian for the tests that boot systemd or build images, and wheels to install in it."""

import atexit
import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[3]
BOOT_DEBIAN = Path(__file__).with_name("boot-debian")
CACHE = Path("/var/cache/nuntwist-tests")
PROGRAMS = ("debootstrap", "systemd-nspawn", "podman", "buildah", "crun", "rsync", "micromamba")
PACKAGES = "caddy,curl"
PYTHON = "python{}.{}".format(*sys.version_info)


def require_containers() -> None:
    """Skip the test if containers cannot run here, or fail it if NUNTWIST_NEEDS_CONTAINERS is 1."""
    stop = pytest.fail if os.environ.get("NUNTWIST_NEEDS_CONTAINERS") == "1" else pytest.skip
    if sys.platform != "linux" or os.geteuid() != 0:
        stop("containers need root on Linux")
    missing = [program for program in PROGRAMS if shutil.which(program) is None]
    if missing:
        stop(f"containers need programs that are not installed: {', '.join(missing)}")
    if subprocess.run(["unshare", "--mount", "--net", "true"], check=False).returncode != 0:
        stop("containers need the permission to create namespaces")
    if " cgroup2 " not in Path("/proc/mounts").read_text():
        stop("containers need cgroup v2")


def debian_root() -> Path:
    """Return a root file system of the host's Debian release, with systemd and Caddy. Its
    folder ``/opt/python`` has the version of Python that runs the tests.

    The first call on a machine takes minutes. All checkouts share the result, so do not change it.
    """
    recipe = BOOT_DEBIAN.read_bytes() + (PACKAGES + PYTHON).encode()
    directory = CACHE / f"debian-{hashlib.sha256(recipe).hexdigest()[:12]}"
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "base").exists():
            _run("env", f"PACKAGES={PACKAGES}", BOOT_DEBIAN, "make", directory)
        _install_python(directory / "base")
    return directory / "base"


def _install_python(root: Path) -> None:
    """Add Python as docs/install.md says, unless the root file system has it."""
    link = root / "usr/local/bin" / PYTHON
    if link.is_symlink():
        return
    prefix = (f"--prefix={root}/opt/python", "--relocate-prefix=/opt/python", "--always-copy")
    package = ("--override-channels", "-c", "conda-forge", PYTHON.replace("python", "python="))
    _run("micromamba", "create", "--yes", "--quiet", *prefix, *package)
    link.symlink_to(f"/opt/python/bin/{PYTHON}")


@functools.cache
def wheelhouse() -> Path:
    """Return a folder with this checkout's wheel and all that ``nuntwist[accounts,s3]`` needs.

    The folder is removed when this process ends.
    """
    directory = Path(tempfile.mkdtemp(prefix="nuntwist-wheels-"))
    atexit.register(shutil.rmtree, directory)
    # A build in the checkout would leave files there, and would pack those of earlier builds.
    source = directory / "source"
    listing = _run("git", "-C", CHECKOUT, "ls-files", "--cached", "--others", "--exclude-standard")
    for name in listing.splitlines():
        if (CHECKOUT / name).is_file():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(CHECKOUT / name, source / name)
    wheels = directory / "wheels"
    _run(sys.executable, "-m", "pip", "wheel", "--wheel-dir", wheels, f"{source}[accounts,s3]")
    return wheels


class Machine:
    """A fresh Debian under a real systemd, with only a loopback network. Enter it to boot it.

    :param binds: the host's folders that the machine can read, by their paths in the machine.
    """

    def __init__(self, directory: Path, binds: dict[str, Path]) -> None:
        directory.mkdir()
        (directory / "base").symlink_to(debian_root())
        self._directory = directory
        self._binds = [f"{source}:{target}" for target, source in binds.items()]

    def __enter__(self) -> Machine:
        _run(BOOT_DEBIAN, "start", self._directory, *self._binds)
        return self

    def __exit__(self, *_: object) -> None:
        _run(BOOT_DEBIAN, "stop", self._directory)

    def written(self, path: str) -> Path:
        """Return where the host can read a file or a folder that the machine has created."""
        return self._directory / "changes" / path.lstrip("/")

    def run(self, script: str, status: int = 0) -> str:
        """Run a shell script as root, check its exit status, and return all that it has printed."""
        shell = [str(BOOT_DEBIAN), "run", str(self._directory), "bash", "-ec"]
        result = subprocess.run(
            [*shell, script],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )
        print(f"{time.strftime('%X')} $ {script}\n{result.stdout}", flush=True)
        assert result.returncode == status, result.stdout + _run(*shell, "journalctl -n 40")
        return result.stdout.strip()


def _run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout
