"""What a seed draws: the cluster, the jobs, and what happens while they run."""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

CLIENTS = ("java", "python", "go")
WORKERS = 4
QUICK_JOB_MS = 50
# The default of loggos.share.order.max.fetch.records, and the guide's value for quick jobs.
DEFAULT_FETCH_RECORDS = 1
RAISED_FETCH_RECORDS = 10
# A job with a key of its own survives compaction, and so keeps its batch in the log.
SHARE_OF_UNIQUE_KEYS = 0.1


class Event(Enum):
    WORKER_CRASH = "a worker crashes"
    SERVER_CRASH = "a leader crashes"
    RESTART = "a leader is restarted"
    MOVE = "the partitions move"
    COMPACTION = "compaction begins"
    DEPLOYMENT = "each worker closes, and is replaced"


@dataclass(frozen=True)
class Job:
    number: int
    key: str
    milliseconds: int


@dataclass(frozen=True)
class Plan:
    seed: int
    servers: int
    partitions: int
    keys: int
    lock_seconds: int
    longest_job_ms: int
    # The first worker begins alone, as in a deployment.
    clients: tuple[str, ...]
    events: tuple[Event, ...]
    fetch_records_max: int

    def jobs(self) -> Iterator[Job]:
        dice = random.Random(f"jobs of {self.seed}")
        for number in itertools.count():
            is_unique = dice.random() < SHARE_OF_UNIQUE_KEYS
            key = f"unique-{number}" if is_unique else f"key-{dice.randrange(self.keys)}"
            yield Job(number, key, dice.randint(0, self.longest_job_ms))

    def jobs_per_second(self) -> int:
        """About half of what the workers can do."""
        return min(WORKERS * 1000 // self.longest_job_ms, 50)

    def may_fail_jobs(self) -> bool:
        """Whether an attempt can fail, by a crash or by a lock that expires."""
        return self.longest_job_ms > QUICK_JOB_MS or not {Event.WORKER_CRASH, Event.SERVER_CRASH}.isdisjoint(self.events)

    def backlog(self) -> int:
        """The jobs that wait for the first worker."""
        return 25 * self.jobs_per_second()


def draw_events(dice: random.Random, possible: list[Event]) -> tuple[Event, ...]:
    events = dice.sample(possible, k=min(len(possible), dice.randint(1, 3)))
    events.insert(dice.randint(0, len(events)), Event.DEPLOYMENT)
    return tuple(events)


def draw(seed: int) -> Plan:
    dice = random.Random(seed)
    servers = dice.choice((1, 3, 3))

    # A crash excuses a warning, so half of the seeds have none.
    events = [Event.RESTART, Event.COMPACTION]
    if servers > 1:
        events += [Event.MOVE, Event.RESTART]
    if dice.random() < 0.5:
        events += [Event.WORKER_CRASH, Event.WORKER_CRASH, Event.SERVER_CRASH]

    clients = [*CLIENTS, *dice.choices(CLIENTS[1:], k=WORKERS - len(CLIENTS))]
    dice.shuffle(clients)
    return Plan(
        seed=seed,
        servers=servers,
        partitions=dice.choice((1, 1, 3)),
        keys=dice.choice((10, 40, 150)),
        lock_seconds=dice.choice((15, 30)),
        longest_job_ms=dice.choice((QUICK_JOB_MS, QUICK_JOB_MS, 500, 2000)),
        clients=tuple(clients),
        events=draw_events(dice, events),
        fetch_records_max=dice.choice((DEFAULT_FETCH_RECORDS, DEFAULT_FETCH_RECORDS, RAISED_FETCH_RECORDS)),
    )
