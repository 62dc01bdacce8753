"""Options: the command line overrides the environment, which overrides the file.

Conflicts are errors.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from swarmd.base.errors import SwarmError
from swarmd.daemon import config as daemon_config
from swarmd.daemon import options
from swarmd.daemon.config import DaemonConfig


def resolved(args: list[str], env: dict[str, str] | None = None) -> DaemonConfig | str:
    """Return the configuration for `args`, or the error that was printed."""
    found: list[DaemonConfig] = []

    def keep(settings: DaemonConfig, _read_again: object) -> None:
        found.append(settings)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(options, "main", keep)
        patch.setattr(options.logs, "setup", lambda level, style: None)
        for name in list(os.environ):
            if name.startswith("SWARMD_"):
                patch.delenv(name)
        result = CliRunner().invoke(options.command, args, env=env or {})
    return found[0] if found else f"{result.exit_code}: {result.output}"


def test_defaults_of_root_and_of_a_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(daemon_config, "is_root", lambda: True)
    settings = resolved([])
    assert isinstance(settings, DaemonConfig)
    assert settings.state_dir == Path("/var/lib/swarmd")
    assert settings.hosts == ("unix:///run/swarmd/swarmd.sock",)
    monkeypatch.setattr(daemon_config, "is_root", lambda: False)
    monkeypatch.setenv("XDG_STATE_HOME", "/home/u/state")
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/run/user/7")
    settings = resolved([])
    assert isinstance(settings, DaemonConfig)
    assert settings.state_dir == Path("/home/u/state/swarmd")
    assert settings.hosts == ("unix:///run/user/7/swarmd/swarmd.sock",)
    monkeypatch.delenv("XDG_RUNTIME_DIR")
    settings = resolved([])
    assert isinstance(settings, DaemonConfig)
    assert settings.run_dir == Path("/home/u/state/swarmd/run")


def test_directories_that_systemd_made_are_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STATE_DIRECTORY", "/var/lib/swarmd-a:/var/lib/other")
    monkeypatch.setenv("RUNTIME_DIRECTORY", "/run/swarmd-a")
    for root in (True, False):
        monkeypatch.setattr(daemon_config, "is_root", lambda root=root: root)
        settings = resolved([])
        assert isinstance(settings, DaemonConfig)
        assert settings.state_dir == Path("/var/lib/swarmd-a")
        assert settings.hosts == ("unix:///run/swarmd-a/swarmd.sock",)
        settings = resolved(["--state-dir", "/srv/state", "--run-dir", "/srv/run"])
        assert isinstance(settings, DaemonConfig)
        assert (settings.state_dir, settings.run_dir) == (Path("/srv/state"), Path("/srv/run"))


def test_a_user_without_a_home_is_told_what_to_give(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_home() -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(daemon_config, "is_root", lambda: False)
    monkeypatch.setattr(Path, "home", no_home)
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    outcome = resolved([])
    assert isinstance(outcome, str)
    assert outcome.startswith("2: ")
    assert "no home directory: give --state-dir" in outcome


def test_a_directory_that_cannot_be_made_names_its_option(tmp_path: Path) -> None:
    from swarmd.daemon.run import prepare_directories

    (tmp_path / "file").write_text("")
    settings = resolved(["--state-dir", str(tmp_path / "s"), "--run-dir", f"{tmp_path}/file/run"])
    assert isinstance(settings, DaemonConfig)
    with pytest.raises(SwarmError, match=r"cannot create .*file/run: .*\(--run-dir\)"):
        prepare_directories(settings)


def test_command_line_beats_environment_beats_file(tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_text('log-level = "error"\nhostname = "filed"\nhost = "unix:///f.sock"\n')
    args = ["--config", str(file)]
    settings = resolved(args)
    assert isinstance(settings, DaemonConfig)
    assert (settings.log_level, settings.hostname) == ("error", "filed")
    assert settings.hosts == ("unix:///f.sock",)
    settings = resolved(args, {"SWARMD_HOSTNAME": "env", "SWARMD_LOG_LEVEL": "warn"})
    assert isinstance(settings, DaemonConfig)
    assert (settings.log_level, settings.hostname) == ("warn", "env")
    settings = resolved([*args, "--hostname", "line"], {"SWARMD_HOSTNAME": "env"})
    assert isinstance(settings, DaemonConfig)
    assert settings.hostname == "line"


FILES = ["--tlscacert", "ca.pem", "--tlscert", "cert.pem", "--tlskey", "key.pem"]
REFUSED: list[tuple[list[str], str]] = [
    (["-H", "tcp://127.0.0.1"], "missing port"),
    (["--tls-san", "a b"], "expected a DNS name or an IP address"),
    ([*FILES, "--tls-san", "a.example"], "the daemon does not generate a certificate"),
    (["--tls-role", "ci=viewer"], "need --tlscacert"),
    (["--tls-default-role", "viewer"], "need --tlscacert"),
    ([*FILES, "--tls-role", "viewer"], "expected CN=ROLE"),
    ([*FILES, "--tls-role", "ci=viewer", "--tls-role", "ci=admin"], "once for a CN"),
    ([*FILES, "--tls-role", "ci=root"], "use viewer, deployer or admin"),
    ([*FILES, "--tls-role", "ci=admin:shop"], "only a deployer has stacks"),
    (["-H", "fd://"], "expected unix://PATH or tcp://ADDR:PORT"),
    (["-H", "unix://"], "expected unix://PATH or tcp://ADDR:PORT"),
    (["--tlscert", "c.pem"], "must be specified together"),
    (["--engine", "docker"], "expected auto, none or unix://PATH"),
    (["--discovery-listen", "0.0.0.0:7000"], "needs a certificate and key"),
    (
        ["--discovery-listen", "127.0.0.1:7000", "--discovery-tlscert", "c"],
        "must be specified together",
    ),
    (["--discovery-tlskey", "k.pem"], "need --discovery-listen"),
    (["--ui-listen", "127.0.0.1"], "missing port"),
    (["--ui-allow-changes"], "needs --ui-listen"),
    (["--log-level", "loud"], "Invalid value for '--log-level'"),
]


@pytest.mark.parametrize(("args", "text"), REFUSED, ids=lambda value: str(value)[:30])
def test_contradictions_are_usage_errors(args: list[str], text: str) -> None:
    outcome: Any = resolved(args)
    assert isinstance(outcome, str)
    assert outcome.startswith("2: ")
    assert text in " ".join(outcome.split())


def test_unknown_keys_of_the_file_are_not_ignored(tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_text("hostnam = 'typo'\n")
    outcome = resolved(["--config", str(file)])
    assert isinstance(outcome, str)
    assert outcome.startswith("2: ")
    assert "unknown key 'hostnam'" in outcome
    file.write_text("not toml at all")
    outcome = resolved(["--config", str(file)])
    assert isinstance(outcome, str)
    assert outcome.startswith("2: ")


def test_the_discovery_service_is_off_unless_asked_for() -> None:
    settings = resolved([])
    assert isinstance(settings, DaemonConfig)
    assert settings.discovery is None
    for args in (
        ["--discovery-listen", "127.0.0.1:7000"],
        ["--discovery-listen", "0.0.0.0:7000", "--discovery-insecure"],
    ):
        settings = resolved(args)
        assert isinstance(settings, DaemonConfig)
        assert settings.discovery is not None
        assert settings.discovery.listen == args[1]


def test_a_reload_during_the_start_does_not_end_the_daemon() -> None:
    script = """
import os, signal, sys
from swarmd.daemon import options
options.command.main = lambda **_: os.kill(os.getpid(), signal.SIGHUP)
from swarmd.__main__ import main
sys.argv = ["swarmd"]
main()
"""
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


def test_privileges_are_allowed_by_name(tmp_path: Path) -> None:
    (tmp_path / "swarmd.toml").write_text('allow-privileges = "pid, security_opt"')
    for args, expected in (
        ([], ()),
        (["--allow-privileges=gpus", "--allow-privileges=devices"], ("devices", "gpus")),
        (["--config", str(tmp_path / "swarmd.toml")], ("pid", "security-opt")),
    ):
        settings = resolved(args)
        assert isinstance(settings, DaemonConfig)
        assert settings.allow_privileges == expected
    assert "or all, not 'root'" in str(resolved(["--allow-privileges=root"]))


def test_file_gives_roles_to_the_clients_of_the_own_ca(tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_text('tls-role = ["a=b=admin", "ci=deployer:shop,blog"]\ntls-default-role = "none"')
    settings = resolved([*FILES, "--config", str(file)])
    assert isinstance(settings, DaemonConfig)
    rights = {cn: (one.name, one.role, one.stacks) for cn, one in settings.tls_roles.named.items()}
    assert rights == {
        "a=b": ("cert:a=b", "admin", ()),
        "ci": ("cert:ci", "deployer", ("shop", "blog")),
    }
    assert settings.tls_roles.default is None


@pytest.mark.parametrize(
    ("args", "sockets"),
    [([], ["unix:///r/swarmd.sock"]), (["-H", "unix:///own"], ["unix:///own"]), (FILES, [])],
)
def test_daemon_for_users_only_keeps_a_unix_socket(args: list[str], sockets: list[str]) -> None:
    settings = resolved([*args, "--run-dir", "/r", "-H", "tcp://:2376"])
    assert isinstance(settings, DaemonConfig)
    assert list(settings.hosts) == [*sockets, "tcp://:2376"]
