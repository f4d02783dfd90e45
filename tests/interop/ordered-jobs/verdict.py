"""Judges a run by what its workers have logged. Of the broker, it knows only the warnings and the dead letters."""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from plan import Event, Job, Plan

# Java's client at times returns two responses of one broker in a poll.
JAVA_FETCHES_PER_POLL = 2
# How long a handover or a stop waits for acknowledgements.
DRAIN_SECONDS = 5
# franz-go sends its acknowledgements up to a second late.
ACKNOWLEDGEMENT_SECONDS = 1

LOG_LINE = re.compile(r"^(poll|start|end) (\d+) (\d+)$", re.MULTILINE)


@dataclass
class Run:
    number: int
    start: float
    # `None` while the job runs, and if its worker has crashed over it.
    end: float | None = None


@dataclass
class WorkerLog:
    client: str
    runs: list[Run] = field(default_factory=list)
    # When each poll returned, and with how many records.
    polls: list[tuple[float, int]] = field(default_factory=list)

    @classmethod
    def parse(cls, client: str, text: str) -> "WorkerLog":
        log = cls(client)
        for event, microseconds, number in LOG_LINE.findall(text):
            seconds = int(microseconds) / 1e6
            if event == "poll":
                log.polls.append((seconds, int(number)))
            elif event == "start":
                log.runs.append(Run(int(number), seconds))
            else:
                log.runs[-1].end = seconds
        return log

    def is_idle(self) -> bool:
        return len(self.polls) >= 2 and all(records == 0 for _, records in self.polls[-2:])

    def longest_hold(self) -> float:
        """The longest that the worker can have held a record, running or waiting.

        A client that fetches ahead got a poll's records after the poll before, and acknowledges them with the next.
        """
        longest = 0.0
        for index, (_, records) in enumerate(self.polls[:-1]):
            if records > 0:
                fetched_after, _ = self.polls[max(index - 1, 0)]
                finished_before, _ = self.polls[index + 1]
                longest = max(longest, finished_before - fetched_after + ACKNOWLEDGEMENT_SECONDS)
        return longest


@dataclass
class History:
    plan: Plan
    jobs: list[Job]
    workers: list[WorkerLog]
    warnings: list[str]
    # The values of the dead letters, which are empty for a record that compaction has removed.
    dead_letters: list[str]

    def runs(self) -> list[Run]:
        return sorted((run for worker in self.workers for run in worker.runs), key=lambda run: run.start)

    def excuse(self) -> str | None:
        """Why a lock may have expired. Without such a cause, the broker must not warn."""
        events = set(self.plan.events)
        longest_hold = max(worker.longest_hold() for worker in self.workers)

        if Event.WORKER_CRASH in events:
            return "a worker has crashed"
        if Event.SERVER_CRASH in events:
            return "records were held through a failover"
        if longest_hold > self.plan.lock_seconds:
            return f"a record was held for up to {longest_hold:.0f} s"
        if longest_hold > DRAIN_SECONDS and events & {Event.RESTART, Event.MOVE}:
            return f"a record was held for up to {longest_hold:.0f} s, and the leader has changed"
        return None

    def out_of_order(self) -> list[str]:
        """A job must not start while an earlier one of its key runs, nor after a later one has started."""
        earlier_runs: defaultdict[str, list[Run]] = defaultdict(list)
        breaches = []
        for run in self.runs():
            key = self.jobs[run.number].key
            for earlier in earlier_runs[key]:
                is_running = earlier.end is not None and earlier.end > run.start
                if earlier.number > run.number or (earlier.number < run.number and is_running):
                    breaches.append(f"job {run.number} of {key} started after or during job {earlier.number}")
                    break
            earlier_runs[key].append(run)
        return breaches

    def never_finished(self) -> list[int]:
        """Compaction may remove all but a key's last job."""
        expected = [job.number for job in self.jobs]
        if Event.COMPACTION in self.plan.events:
            expected = list({job.key: job.number for job in self.jobs}.values())

        finished = {run.number for run in self.runs() if run.end is not None}
        return [number for number in expected if number not in finished]

    def faults(self) -> list[str]:
        faults = []
        if (breaches := self.out_of_order()) and not self.warnings:
            faults.append(f"{len(breaches)} runs were out of order without a warning: {breaches[0]}")

        if missing := self.never_finished():
            faults.append(f"{len(missing)} jobs were never finished, the first of them {missing[0]}")

        starts = Counter(run.number for run in self.runs())
        if untried := [value for value in self.dead_letters if not value or int(value.split()[0]) not in starts]:
            faults.append(f"{len(untried)} dead letters are of jobs that never ran")

        # No worker releases a job, so each repetition follows an expired lock. A crash can take its warning along.
        repeated = [number for number, count in starts.items() if count > 1]
        if repeated and not self.warnings and Event.SERVER_CRASH not in self.plan.events:
            faults.append(f"{len(repeated)} jobs ran again without a warning, the first of them {repeated[0]}")

        if self.warnings and self.excuse() is None:
            faults.append(f"a warning had no cause: {self.warnings[0]}")

        # Otherwise the broker could cause the long holds that excuse its warnings.
        for worker in self.workers:
            fetches = JAVA_FETCHES_PER_POLL if worker.client == "java" else 1
            largest_poll = max((records for _, records in worker.polls), default=0)
            if largest_poll > self.plan.fetch_records_max * fetches * self.plan.servers:
                faults.append(f"one poll of a {worker.client} worker got {largest_poll} records")
        return faults

    def summary(self) -> str:
        return (
            f"{len(self.jobs)} jobs, {len(self.runs())} runs, {len(self.out_of_order())} out of order, "
            f"{len(self.warnings)} warnings; {self.excuse() or 'no lock had a cause to expire'}"
        )
