"""The ``twistd nundb`` plugin: its options, and the node's place in twistd's application."""

import io
import os
import sys
import syslog
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.application.service import Application, IService, IServiceMaker, MultiService, Service
from twisted.logger import ILogObserver, Logger, capturedLogs, formatEvent
from twisted.plugin import IPlugin
from twisted.python import usage
from twisted.python.logfile import LogFile
from twisted.scripts._twistd_unix import ServerOptions
from zope.interface.verify import verifyObject

from nuntwist import tap
from nuntwist.config import SETTINGS, NodeConfig
from nuntwist.errors import ConfigError, StartError
from nuntwist.server.logger import make_observer


class FakeNode(Service):
    """A stand-in for the node that records its configuration and can fail at startup."""

    def __init__(self, config: NodeConfig, error: BaseException | None = None) -> None:
        self.config = config
        self.error = error

    def privilegedStartService(self) -> None:
        if self.error is not None:
            raise self.error


@pytest.fixture
def made(monkeypatch: pytest.MonkeyPatch) -> list[FakeNode]:
    """The fake nodes that were built in place of ``NodeProgram``."""
    nodes: list[FakeNode] = []

    def make(config: NodeConfig, **extensions: object) -> IService:
        nodes.append(FakeNode(config))
        return nodes[-1]

    monkeypatch.setattr("nuntwist.tap.NodeProgram", make)
    for setting in SETTINGS:
        monkeypatch.delenv(setting.variable, raising=False)
    return nodes


def options(*words: str, **twistd: Any) -> tap.Options:
    parsed = tap.Options()
    parsed.parseOptions(list(words))
    parsed.parent = usage.Options()
    parsed.parent.update({"nodaemon": True, **twistd})
    return parsed


@pytest.mark.parametrize(
    ("words", "asked"), [(["-n"], ""), (["-n", "--pidfile=own.pid"], "own.pid"), ([], "twistd.pid")]
)
def test_in_the_foreground_there_is_no_pid_file_by_default(words: list[str], asked: str) -> None:
    twistd = ServerOptions()
    twistd.parseOptions([*words, "nundb"])
    assert os.path.basename(twistd["pidfile"]) == asked


def test_a_log_file_that_cannot_be_opened_is_reported_in_one_sentence(tmp_path: Path) -> None:
    name = str(tmp_path / "nowhere" / "x.log")
    with pytest.raises(SystemExit) as caught:
        tap.log_stream({"nodaemon": True, "logfile": name})
    assert (
        caught.value.code
        == f"The server log cannot be written to {name}: No such file or directory."
    )


def test_every_option_is_explained() -> None:
    text = " ".join(tap.Options().getUsage(width=200).split())
    for setting in SETTINGS:
        if setting.option:
            assert f"--{setting.option}=" in text
            assert setting.variable in text
            assert setting.help in text
    assert "NUN_TCP_ADDR; default 127.0.0.1:3014]" in text
    assert "[default: None]" not in text


def test_short_forms_are_unique() -> None:
    shorts = [s.short for s in SETTINGS if s.short]
    assert len(set(shorts)) == len(shorts)


def test_options_reach_the_node(made: list[FakeNode]) -> None:
    tap.makeService(options("-u", "ada", "-p", "x", "-t", ":1", "-w", "off", "--dbs-dir=d"))
    config = made[0].config
    assert (config.user, config.password, config.dbs_dir) == ("ada", "x", "d")
    assert config.tcp_endpoints == ("tcp:1:interface=0.0.0.0",)
    assert config.websocket_endpoints == ()


def test_the_environment_reaches_the_node(
    made: list[FakeNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NUN_DBS_DIR", "elsewhere")
    monkeypatch.setenv("NUN_LOG_LEVEL", "warn")
    tap.makeService(options("--log-level", "debug"))
    tap.make_tac_service(["-n"])
    assert [n.config.dbs_dir for n in made] == ["elsewhere", "elsewhere"]
    assert [n.config.log_level for n in made] == ["debug", "warn"]


@pytest.mark.parametrize("words", [["--nope"], ["--user"], ["word"]])
def test_a_bad_option_is_reported_in_one_sentence(words: list[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        options(*words)
    sentence = caught.value.code
    assert isinstance(sentence, str)
    assert sentence.startswith("nundb: ")
    assert "\n" not in sentence


def test_a_bad_setting_is_reported_in_one_sentence(made: list[FakeNode]) -> None:
    with pytest.raises(SystemExit) as caught:
        tap.makeService(options("--tcp-address", "0.0.0.0:1"))
    assert str(caught.value.code).startswith("--tcp-address asks to listen on")
    assert made == []


@pytest.mark.parametrize(
    ("variable", "value", "expected"),
    [
        ("NUN_TCP_ADDR", "127.0.0.1:70000", "NUN_TCP_ADDR is '127.0.0.1:70000': "),
        ("NUN_HTTP_ADDR", "3014:", "NUN_HTTP_ADDR is '3014:': "),
        ("NUN_WS_ADDR", "999.0.0.1:1", "NUN_WS_ADDR is '999.0.0.1:1': "),
        ("NUN_LOG_LEVEL", "loud", "NUN_LOG_LEVEL is 'loud': "),
        ("NUN_MAX_LINE", "-1", "NUN_MAX_LINE is '-1': "),
        ("NUN_PWD", "", "NUN_USER is set but no password"),
        ("NUN_CLIENT_MEMORY", "1KiB", "The environment variable NUN_CLIENT_MEMORY is not a "),
    ],
)
def test_an_invalid_variable_is_reported_in_one_sentence(
    made: list[FakeNode], monkeypatch: pytest.MonkeyPatch, variable: str, value: str, expected: str
) -> None:
    monkeypatch.setenv("NUN_USER", "admin")
    monkeypatch.setenv("NUN_PWD", "s3cr3t-pwd")
    monkeypatch.setenv(variable, value)
    with pytest.raises(SystemExit) as caught:
        tap.makeService(options())
    (sentence,) = str(caught.value.code).splitlines()
    assert sentence.startswith(expected)
    assert "s3cr3t-pwd" not in sentence
    assert made == []


def test_the_version_option_prints_the_version_and_exits(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit) as caught:
        options("--version")
    assert caught.value.code == 0
    assert capsys.readouterr().out.startswith("nuntwist ")


def test_the_application_gets_our_log_observer(made: list[FakeNode]) -> None:
    application = Application("x")
    service = tap.makeService(options())
    service.setServiceParent(application)
    assert application.getComponent(ILogObserver) is not None
    assert verifyObject(IService, service)
    assert service.parent is IService(application)


def test_the_observer_of_a_tac_file_is_kept_and_its_file_is_not_rotated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tap, "LineWriter", writer := Mock())
    monkeypatch.setattr("nuntwist.server.tac_observer.capture_python_logging", Mock())
    monkeypatch.setattr("signal.signal", set_handler := Mock())
    monkeypatch.setattr("signal.getsignal", lambda _: None)
    application = Application("x")
    events: list[dict[str, Any]] = []
    application.setComponent(ILogObserver, events.append)
    with closing(LogFile.fromFullPath(str(tmp_path / "twistd.log"))) as file:
        service = tap.TwistdNode(FakeNode(NodeConfig()), NodeConfig(), file)
        service.setServiceParent(application)
        service.startService()
    Logger(observer=application.getComponent(ILogObserver)).info("hello")
    assert list(map(formatEvent, events)) == ["hello"]
    set_handler.call_args.args[1]()
    writer.return_value.call.assert_not_called()


@pytest.mark.parametrize("twistd", [{"syslog": 1, "logger": "x"}, {"logger": "x"}])
def test_a_logger_chosen_with_twistd_stays(made: list[FakeNode], twistd: dict[str, Any]) -> None:
    application = Application("x")
    tap.makeService(options(**twistd)).setServiceParent(application)
    assert application.getComponent(ILogObserver) is None


def test_the_log_stream_follows_the_nodaemon_and_logfile_options(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[str] = []
    monkeypatch.setattr(LogFile, "fromFullPath", asked.append)
    assert tap.log_stream({"nodaemon": True}) is sys.stderr
    assert tap.log_stream({"nodaemon": True, "logfile": "-"}) is sys.stdout
    assert tap.log_stream({"nodaemon": 0, "logfile": "-"}) is None
    tap.log_stream({"nodaemon": True, "logfile": "x.log"})
    tap.log_stream({"nodaemon": 0})
    assert asked == ["x.log", "twistd.log"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["-ny", "a.tac"], {"nodaemon": True, "python": "a.tac"}),
        (["--nodaemon", "--python=a.tac"], {"nodaemon": True, "python": "a.tac"}),
        (["-y", "a.tac", "-l", "x.log"], {"nodaemon": False, "logfile": "x.log"}),
        (["-b", "-y", "a.tac"], {"nodaemon": True}),
        (["--syslog", "-y", "a.tac"], {"syslog": True}),
        (["--pidfile=", "-y", "a.tac"], {"nodaemon": False}),
        (["--something", "else"], {"nodaemon": True}),
    ],
)
def test_a_tac_file_sees_the_options_of_twistd(
    arguments: list[str], expected: dict[str, Any]
) -> None:
    settings = tap.twistd_settings(arguments)
    assert {name: settings[name] for name in expected} == expected


@pytest.mark.parametrize("kind", [StartError, ConfigError])
def test_a_failed_start_is_one_sentence_and_status_1(
    kind: type[Exception], capfd: pytest.CaptureFixture[str]
) -> None:
    from twisted.logger import globalLogPublisher

    stream = io.StringIO()
    observer = make_observer(NodeConfig(), lambda text, _: stream.write(text))
    node = FakeNode(NodeConfig(), kind("Port 1 is in use."))
    globalLogPublisher.addObserver(observer)
    try:
        with pytest.raises(SystemExit) as caught:
            tap.TwistdNode(node, NodeConfig(), None).privilegedStartService()
    finally:
        globalLogPublisher.removeObserver(observer)
    assert caught.value.code == 1
    (line,) = stream.getvalue().splitlines()
    assert line.endswith(": Port 1 is in use.")


def test_the_plugin_is_registered_with_twistd_as_nundb() -> None:
    from twisted.plugins.nuntwist_plugin import nundb

    assert verifyObject(IServiceMaker, nundb)
    assert IPlugin.providedBy(nundb)
    assert nundb.tapname == "nundb"
    assert nundb.options is tap.Options
    assert nundb.makeService is tap.makeService


def test_the_wrapper_passes_start_and_stop_on() -> None:
    node = FakeNode(NodeConfig())
    service = tap.TwistdNode(node, NodeConfig(), None)
    assert isinstance(service, MultiService)
    service.startService()
    assert node.running
    service.stopService()
    assert not node.running


def test_a_tac_file_passes_a_configuration_and_no_command_line(
    made: list[FakeNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    log_files: list[str] = []
    monkeypatch.setattr(LogFile, "fromFullPath", log_files.append)
    monkeypatch.setattr(sys, "argv", ["twistd", "-l", "x.log", "-y", "a.tac"])
    monkeypatch.setenv("NUN_DBS_DIR", "elsewhere")
    tap.make_tac_service(NodeConfig(dbs_dir="here"))
    tap.make_tac_service()
    tap.make_tac_service(arguments=["-l", "y.log"])
    assert [node.config.dbs_dir for node in made] == ["here", "elsewhere", "elsewhere"]
    assert log_files == ["x.log", "x.log", "y.log"]


@pytest.mark.parametrize("mistake", [{"dbs_dir": "d"}, [object()]])
def test_a_tac_file_cannot_pass_something_else_as_its_configuration(mistake: Any) -> None:
    with pytest.raises(TypeError, match="NodeConfig"):
        tap.make_tac_service(mistake)


def test_syslog_gets_each_line_with_the_priority_of_its_event(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sent: list[object] = []
    monkeypatch.setattr(syslog, "openlog", sent.append)
    monkeypatch.setattr(syslog, "syslog", lambda *message: sent.append(message))
    monkeypatch.setattr("nuntwist.server.logger.render_text", formatEvent)
    monkeypatch.setattr("nuntwist.server.logger.QUEUED_LINES", 3)
    config = NodeConfig(log_level="debug")
    output = tap.log_stream({"syslog": True, "prefix": "shop"})
    service = tap.TwistdNode(FakeNode(config), config, output)
    assert service._writer is not None
    logger = Logger(observer=service.observer)
    logger.error("no info\n    traceback")
    logger.info("no error")
    logger.debug("detail")
    logger.info("dropped")
    service._writer.close()
    logger.critical("fatal")
    service._writer.close()
    assert sent == [
        "shop",
        (syslog.LOG_ERR, "no info"),
        (syslog.LOG_ERR, "    traceback"),
        (syslog.LOG_INFO, "no error"),
        (syslog.LOG_DEBUG, "detail"),
        (syslog.LOG_WARNING, "1 lines dropped here; the output was blocked or full"),
        (syslog.LOG_CRIT, "fatal"),
    ]


def test_a_node_that_has_lost_access_to_python_does_not_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    python = tmp_path / "python"
    python.touch()
    monkeypatch.setattr(sys, "executable", str(python))
    node = FakeNode(NodeConfig())
    service = tap.TwistdNode(node, NodeConfig(), None)
    python.unlink()
    with pytest.raises(tap.StartFailed, match="--chroot"):
        service.startService()
    assert not node.running


def test_a_tac_file_warns_of_each_variable_that_it_does_not_follow(
    made: list[FakeNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    def warnings(config: NodeConfig) -> str:
        with capturedLogs() as events:
            tap.make_tac_service(config, arguments=["--logger=own"]).privilegedStartService()
        return " ".join(event["problem"] for event in events)

    variables = {"NUN_DURABILITY": "os", "NUN_CLUSTER_SECRET": "hush", "NUN_PUBLIC_DIR": "dist"}
    for name, text in (variables | {"NUN_MAX_LINE": "1024KiB", "NUN_URL": "http://a"}).items():
        monkeypatch.setenv(name, text)
    assert warnings(NodeConfig.from_environment(app="notes")) == ""
    assert "NUN_DURABILITY" in warnings(NodeConfig.from_environment(durability="disk"))
    monkeypatch.setenv("NUN_WORKER", "2")
    found = warnings(NodeConfig())
    assert all(name in found and text not in found for name, text in variables.items())
    assert "did you mean NUN_WORKERS" in found
    assert "NUN_MAX_LINE" not in found


@pytest.mark.parametrize("link", [None, os.symlink, os.link])
def test_the_user_of_the_node_gets_the_log_file_unless_it_is_a_link(
    made: list[FakeNode], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, link: Any
) -> None:
    owners = []
    monkeypatch.setattr(os, "fchown", lambda descriptor, uid, gid: owners.append(uid))
    monkeypatch.setattr(tap, "LineWriter", Mock())
    monkeypatch.setattr(tap, "capture_python_logging", Mock())
    if link is not None:
        (tmp_path / "other").touch()
        link(tmp_path / "other", tmp_path / "log")
    with closing(LogFile.fromFullPath(str(tmp_path / "log"))) as file:
        monkeypatch.setattr(tap, "log_stream", lambda twistd: file)
        tap.make_tac_service(arguments=["--uid=3012"]).privilegedStartService()
    assert owners == ([] if link else [3012])
