"""Loading the folder of an application."""

import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from nuntwist.app.folder import app_plugins
from nuntwist.app.loading import load_app
from nuntwist.cli.app.dev import source_files
from nuntwist.config import NodeConfig, make_config
from nuntwist.errors import ConfigError, StartError


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("\ndef f(:", "functions.py, line 2: SyntaxError"),
        ("import json\n\njson.loads('')", "functions.py, line 3: JSONDecodeError"),
        ("import broken_helper", "broken_helper.py, line 2: NameError"),
        ("raise SystemExit(0)", "line 1: SystemExit"),
        ("app = 1", "needs the line"),
        ("from nuntwist.app import App\napp = App(database='x')", "names the database x"),
    ],
)
def test_an_error_in_the_functions_stops_the_start_with_an_explanation(
    source: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / "rules.toml").touch()
    (tmp_path / "functions.py").write_text(source)
    (tmp_path / "broken_helper.py").write_text("\nmissing")
    with pytest.raises(StartError, match=message):
        app_plugins(NodeConfig(app=str(tmp_path)))


def test_an_application_needs_rules_but_no_functions(tmp_path: Path) -> None:
    config = NodeConfig(app=str(tmp_path))
    with pytest.raises(StartError, match="is not an application"):
        app_plugins(config)
    (tmp_path / "rules.toml").touch()
    assert app_plugins(config) == []


@pytest.mark.parametrize(("given", "served"), [(None, "notes/public"), ("public", "public")])
def test_a_copy_of_the_configuration_for_workers_keeps_the_public_directory(
    given: str | None, served: str
) -> None:
    config = make_config({"app": "notes", "public-dir": given}, {})
    assert config.public_dir == replace(config).public_dir
    # twistd changes to its --rundir after the configuration is made.
    assert Path("/rundir", config.public_dir) == Path("/rundir", served)


def test_a_database_without_an_application_is_refused() -> None:
    with pytest.raises(ConfigError, match="--db is set but no application"):
        make_config({"db": "notes"}, {})


def test_dev_watches_only_the_rules_the_env_file_and_the_modules_of_the_application() -> None:
    followed = ["rules.toml", "functions.py", "game/board.py", ".env"]
    ignored = ["schema.d.ts", ".#functions.py", "node_modules/a.py", "test_app.py", ".venv/a.py"]
    paths = [f"/.notes/{name}" for name in followed + ignored]
    assert source_files(Path("/.notes"), paths) == set(map(Path, followed))


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def test_functions_may_be_a_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("first", "second"):
        files = {
            "__init__.py": "from nuntwist.app import App\napp = App()\nfrom . import shop",
            "shop.py": f"from . import app\n@app.transaction\ndef {name}(context) -> None: ...",
        }
        write_files(tmp_path / name / "functions", files)
        app = load_app(tmp_path / name)
        assert app is not None
        assert list(app.transactions) == [name]


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"functions.py": "", "functions/__init__.py": ""}, "has both"),
        ({"functions/shop.py": ""}, "needs an __init__.py"),
        ({"functions/__init__.py": "from . import a", "functions/a.py": "\nb"}, "a.py, line 2"),
        ({"functions.py": "import absent"}, f"'absent'. The interpreter is {sys.executable}."),
    ],
)
def test_a_wrong_package_or_a_missing_module_is_explained(
    files: dict[str, str], message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    write_files(tmp_path, files)
    with pytest.raises(StartError, match=re.escape(message)):
        load_app(tmp_path)


def test_a_functions_folder_without_python_files_is_ignored(tmp_path: Path) -> None:
    write_files(tmp_path, {"functions/index.js": ""})
    assert load_app(tmp_path) is None
