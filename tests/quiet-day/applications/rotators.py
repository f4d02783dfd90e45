"""Programs' logs behind real rotators. Each keeps enough old files for an agent that is restarted."""

import logging
import logging.handlers
import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from deployment import Deployment

ROTATION_SECONDS = 40
KEPT_FILES = 3

# Takes a line without its newline.
Log = Callable[[str], None]

LOG4J_CONFIG = """\
appender.file.type = RollingFile
appender.file.name = file
appender.file.filePattern = {directory}/log4j-%i.log.gz
appender.file.fileName = {directory}/log4j.log
appender.file.layout.type = PatternLayout
appender.file.layout.pattern = %m%n
appender.file.policy.type = SizeBasedTriggeringPolicy
appender.file.policy.size = 5KB
appender.file.strategy.type = DefaultRolloverStrategy
appender.file.strategy.max = {kept}
rootLogger = INFO, file
"""


def rotated_by_command(deployment: Deployment, path: Path, command: list[str | Path]) -> Log:
    """The command runs between two lines, since `copytruncate` itself loses what is written meanwhile."""
    path.touch()
    rotated_at = time.monotonic()

    def log(line: str) -> None:
        nonlocal rotated_at
        if time.monotonic() - rotated_at > ROTATION_SECONDS:
            deployment.machine.run(command)
            rotated_at = time.monotonic()

        with path.open("a") as file:
            file.write(f"{line}\n")

    return log


def logrotate(deployment: Deployment, path: Path, *directives: str) -> Log:
    program = shutil.which("logrotate", path=f"{os.environ['PATH']}:/usr/sbin")
    assert program is not None, "logrotate is not installed"

    config = deployment.directory / f"{path.stem}.logrotate"
    config.write_text("\n".join([f'"{path}" {{', f"rotate {KEPT_FILES}", *directives, "}\n"]))
    config.chmod(0o644)
    return rotated_by_command(deployment, path, [program, "--force", "--state", config.with_suffix(".state"), config])


def python_logging(path: Path) -> Log:
    """Gives old files a date, and deletes the oldest."""
    handler = logging.handlers.TimedRotatingFileHandler(path, "S", ROTATION_SECONDS, KEPT_FILES)
    return lambda line: handler.emit(logging.makeLogRecord({"msg": line}))


def log4j(deployment: Deployment, directory: Path) -> Log:
    """Rolls by size, and compresses at once."""
    config = deployment.directory / "log4j2.properties"
    config.write_text(LOG4J_CONFIG.format(directory=directory, kept=KEPT_FILES))

    # A pipe that is also open for reading takes lines before the JVM has started.
    pipe_path = deployment.directory / "log4j.pipe"
    os.mkfifo(pipe_path)
    pipe = os.open(pipe_path, os.O_RDWR)

    source = Path(__file__).with_name("RollingLog.java")
    deployment.machine.start_java("log4j", "java", f"-Dlog4j2.configurationFile={config}", source, pipe_path)
    deployment.wait_until("Log4j has opened its file", (directory / "log4j.log").exists)

    def log(line: str) -> None:
        os.write(pipe, f"{line}\n".encode())

    return log
