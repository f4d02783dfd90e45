"""Collects all that would disturb an operator. The judge has no list of exceptions: a false alarm is fixed in the product."""

import itertools
import json
import re
import time

from deployment import Deployment
from prometheus import Prometheus

DOCTOR_INTERVAL_SECONDS = 30
# A line of the log is like "2026-12-31T05:01:51.409351Z  INFO created the target topic".
LOG_LINE = re.compile(r"^\S+Z +(?P<level>[A-Z]+) (?P<message>.*)$", re.MULTILINE)
# Alerts rest on these metrics, and would never fire without them.
REQUIRED_METRICS = ["loggos_broker_quorum", "loggos_partitions", "loggos_tier_exact_snapshot_age_seconds"]


class Judge:
    def __init__(self, deployment: Deployment, prometheus: Prometheus) -> None:
        self.deployment = deployment
        self.prometheus = prometheus
        self.doctors_servers = itertools.cycle(deployment.cluster.servers)
        self.faults: list[str] = []
        self.kinds_of_faults: set[str] = set()

    def report(self, fault: str) -> None:
        """Keeps only the first of the faults that differ in nothing but numbers."""
        kind = re.sub(r"[\d.,]+", "", fault)
        if kind not in self.kinds_of_faults:
            self.kinds_of_faults.add(kind)
            self.faults.append(fault)
            self.deployment.machine.say(f"FAULT {fault}")

    def watch_calm_phase(self, phase: str, minutes: float) -> None:
        self.deployment.machine.say(f"{phase} begins")
        log_lengths = {process: len(process.output()) for process in self.deployment.loggos_processes()}

        end = time.monotonic() + 60 * minutes
        self.check_now(phase)
        while time.monotonic() < end:
            time.sleep(DOCTOR_INTERVAL_SECONDS)
            self.check_now(phase)

        # Rules wait for up to half an hour before they fire. So that no `for` outlasts the phase, the phase goes on until
        # each alert that is pending now has fired or ended.
        undecided = self.prometheus.pending_alerts()
        if undecided:
            self.deployment.machine.say(f"{phase} goes on for {', '.join(sorted(alert.description for alert in undecided))}")
        while undecided:
            time.sleep(DOCTOR_INTERVAL_SECONDS)
            self.check_now(phase)
            undecided &= self.prometheus.pending_alerts()

        for process in self.deployment.loggos_processes():
            for line in LOG_LINE.finditer(process.output(), log_lengths.get(process, 0)):
                if line["level"] in ("WARN", "ERROR"):
                    self.report(f"in {phase}, {process.log.stem} logged: {line['message']}")

    def check_now(self, phase: str) -> None:
        self.deployment.check_running()
        self.check_doctor(phase)
        self.check_alerts()

        for target in self.prometheus.silent_targets():
            self.report(f"in {phase}, Prometheus could not scrape {target}")
        if not self.prometheus.evaluates_all_rules():
            self.report(f"in {phase}, Prometheus could not evaluate a rule")

    def check_doctor(self, phase: str) -> None:
        doctor = self.deployment.try_loggos("doctor", "--json", on=next(self.doctors_servers))
        assert doctor.stdout.startswith("["), f"doctor exited with {doctor.returncode}: {doctor.stdout}{doctor.stderr}"

        problems = [check for check in json.loads(doctor.stdout) if check["status"] != "ok"]
        for check in problems:
            self.report(f"in {phase}, doctor found {check['name']}: {check['finding']}")
        if doctor.returncode != 0 and not problems:
            self.report(f"in {phase}, doctor exited with {doctor.returncode}: {doctor.stderr}")

    def check_alerts(self) -> None:
        for alert in self.prometheus.fired_alerts():
            self.report(f"Prometheus fired {alert}")

    def check_whole_day(self) -> None:
        """Checks what is forbidden even during the restarts, and that the judge has not been blind."""
        self.check_alerts()

        for process in self.deployment.loggos_processes():
            log = process.output()
            if " panicked at " in log:
                self.report(f"{process.log.stem} has panicked")
            if not LOG_LINE.search(log):
                self.report(f"the judge can't read the log of {process.log.stem}")

        for metric in REQUIRED_METRICS:
            if not self.prometheus.series(metric):
                self.report(f"Prometheus has no {metric}")
