"""Judges the order by key from the workers' side: Java, confluent-kafka and franz-go with their defaults, on real servers.

A seed draws the jobs and the events (plan.py), but not the processes' timing. verdict.py has the rules.
`tests/setup` fetches the clients. LOGGOS_BINARY names the binary, by default target/release/loggos.
A failed seed keeps its logs and data in target/tmp.
"""

import argparse
import itertools
import json
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "applications"))
sys.path.append(str(HERE.parents[1] / "harness"))
from cluster import BINARY, LoopbackServer, start_cluster  # noqa: E402
from confluent_kafka import Producer  # noqa: E402
from machine import DEADLINE_SECONDS, JAVA, PEERS, Machine, Process  # noqa: E402
from plan import DEFAULT_FETCH_RECORDS, Event, Job, Plan, draw  # noqa: E402
from runner import passes  # noqa: E402
from verdict import History, WorkerLog  # noqa: E402

GROUP = "workers"
TOPIC = "jobs"
JARS = PEERS / "streams/lib/*"
SECONDS_BETWEEN_EVENTS = 3
SERVER_FLAGS = [
    # A busy machine must not change leaders by itself.
    "--session-timeout-ms=6000",
    "--lease-ms=2000",
    "--heartbeat-ms=200",
    "--set=log.cleaner.backoff.ms=500",
]


class Trial:
    def __init__(self, machine: Machine, plan: Plan, classes: str) -> None:
        self.machine = machine
        self.plan = plan
        self.dice = random.Random(f"events of {plan.seed}")
        self.cluster = start_cluster(machine, size=plan.servers, flags=SERVER_FLAGS)
        self.programs: dict[str, list[str | Path]] = {
            "java": [*JAVA, "-cp", f"{classes}:{JARS}", "Worker"],
            "python": [sys.executable, "-B", HERE / "worker.py"],
            "go": [PEERS / "go/ordered"],
        }
        self.workers: list[tuple[str, Process]] = []

        self.producer = Producer(self.cluster.client_config | {"enable.idempotence": True, "linger.ms": 50})
        self.unsent_jobs = plan.jobs()
        self.jobs: list[Job] = []

    def loggos(self, *words: str) -> str:
        return self.machine.run([BINARY, *words, "--bootstrap", self.cluster.bootstrap])

    def create_queue(self) -> None:
        # Two replicas on three servers leave one to move to.
        replicas = min(self.plan.servers, 2)
        self.loggos(
            "topic", "create", TOPIC, f"--partitions={self.plan.partitions}", f"--replication-factor={replicas}",
            "--config=segment.ms=1000", "--config=min.insync.replicas=1",
        )  # fmt: skip
        self.loggos(
            "group", "configure", GROUP, "--order=key", "--dead-letter", "share.auto.offset.reset=earliest",
            f"share.record.lock.duration.ms={self.plan.lock_seconds * 1000}",
        )  # fmt: skip
        if self.plan.fetch_records_max != DEFAULT_FETCH_RECORDS:
            self.loggos("group", "configure", GROUP, f"loggos.share.order.max.fetch.records={self.plan.fetch_records_max}")
        if not self.plan.may_fail_jobs():
            # The queue doesn't get empty in time if a close makes a job back off.
            self.loggos("group", "configure", GROUP, f"--backoff={2 * DEADLINE_SECONDS}s")

    def produce(self, count: int) -> None:
        for job in itertools.islice(self.unsent_jobs, count):
            self.jobs.append(job)
            self.producer.produce(TOPIC, f"{job.number} {job.milliseconds}", job.key)

    def produce_until(self, is_over: threading.Event) -> None:
        while not is_over.wait(1):
            self.produce(self.plan.jobs_per_second())

    def start_worker(self, client: str) -> None:
        command = [*self.programs[client], self.cluster.bootstrap, GROUP, TOPIC]
        self.workers.append((client, self.machine.start(f"worker{len(self.workers)}-{client}", command)))

    def live_workers(self) -> list[tuple[str, Process]]:
        return [(client, process) for client, process in self.workers if process.should_run]

    def live_logs(self) -> list[WorkerLog]:
        return [WorkerLog.parse(client, process.output()) for client, process in self.live_workers()]

    def leader(self) -> LoopbackServer:
        """The leader of the first partition."""
        while True:
            topic = self.cluster.topics().get(TOPIC)
            if topic and 0 in topic.partitions and topic.partitions[0].leader > 0:
                return self.cluster.servers[topic.partitions[0].leader - 1]
            time.sleep(0.5)

    def restart(self, server: LoopbackServer, ending: signal.Signals) -> None:
        server.process.child.send_signal(ending)
        server.process.child.wait(DEADLINE_SECONDS)
        server.process.start()
        self.cluster.await_in_sync()

    def deploy_workers(self) -> None:
        # A worker that hasn't polled yet may have no handler for the signal.
        self.machine.wait_until("all workers poll", lambda: all(log.polls for log in self.live_logs()))
        for client, process in self.live_workers():
            process.stop()
            self.start_worker(client)

    def cause(self, event: Event) -> None:
        print(f"         {event.value}", flush=True)
        match event:
            case Event.WORKER_CRASH:
                client, process = self.dice.choice(self.live_workers())
                process.kill()
                self.start_worker(client)
            case Event.DEPLOYMENT:
                self.deploy_workers()
            case Event.SERVER_CRASH:
                self.restart(self.leader(), signal.SIGKILL)
            case Event.RESTART:
                self.restart(self.leader(), signal.SIGTERM)
            case Event.MOVE:
                former = self.leader()
                others = [str(server.broker_id) for server in self.cluster.servers if server is not former]
                self.loggos("topic", "reassign", TOPIC, "--brokers", ",".join(others))
                self.machine.wait_until(f"{former.name} leads no more", lambda: self.leader() is not former)
            case Event.COMPACTION:
                self.loggos("topic", "alter", TOPIC, "--config=cleanup.policy=compact", "--config=min.cleanable.dirty.ratio=0.01")

    def run_events(self) -> None:
        is_over = threading.Event()
        traffic = threading.Thread(target=self.produce_until, args=[is_over])
        traffic.start()
        try:
            for event in self.plan.events:
                time.sleep(SECONDS_BETWEEN_EVENTS)
                self.cause(event)
            time.sleep(SECONDS_BETWEEN_EVENTS)
        finally:
            is_over.set()
            traffic.join()
        assert self.producer.flush(DEADLINE_SECONDS) == 0, "jobs are still unsent"

    def is_finished(self) -> bool:
        # A worker may still run jobs whose locks have expired, and that others have finished.
        if not all(log.is_idle() for log in self.live_logs()):
            return False

        time.sleep(1)
        return json.loads(self.loggos("group", "describe", GROUP, "--json"))["lag"] == 0

    def history(self) -> History:
        server_lines = [line for server in self.cluster.servers for line in server.process.output().splitlines()]
        assert not any(" panicked at " in line for line in server_lines), "a server has panicked"

        return History(
            plan=self.plan,
            jobs=self.jobs,
            workers=[WorkerLog.parse(client, process.output()) for client, process in self.workers],
            warnings=[line for line in server_lines if "WARN" in line and GROUP in line and "out of order" in line],
            dead_letters=self.loggos("consume", f"dlq.{GROUP}", "--from=beginning", "--stop-at-end").splitlines(),
        )


def judge(machine: Machine, plan: Plan, classes: str) -> None:
    print(plan, flush=True)
    trial = Trial(machine, plan, classes)
    trial.create_queue()
    trial.produce(plan.backlog())
    assert trial.producer.flush(DEADLINE_SECONDS) == 0, "the backlog is still unsent"

    first, *others = plan.clients
    trial.start_worker(first)
    machine.wait_until("the first job has started", lambda: trial.live_logs()[0].runs)
    for client in others:
        trial.start_worker(client)
    machine.wait_until("all workers poll", lambda: all(log.polls for log in trial.live_logs()))

    trial.run_events()
    machine.wait_until("the queue is empty", trial.is_finished)

    history = trial.history()
    if history.out_of_order() and not history.warnings:
        # A former leader's lock is reported when it expires, even if compaction has freed its key before.
        time.sleep(plan.lock_seconds)
        history = trial.history()

    print(history.summary(), flush=True)
    faults = history.faults()
    assert not faults, "; ".join(faults)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, metavar="SEED", help="the seeds to run; by default fresh ones")
    parser.add_argument("--fresh", type=int, default=20, metavar="COUNT", help="how many fresh seeds; by default 20")
    options = parser.parse_args()
    seeds = options.seeds or [random.randrange(10**9) for _ in range(options.fresh)]

    # The servers are in process groups of their own, so only an orderly exit ends them.
    for ending in signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, lambda *_: sys.exit("terminated"))

    failed = []
    with tempfile.TemporaryDirectory() as classes:
        javac = ["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", JARS, "-d", classes, HERE / "Worker.java"]
        subprocess.run(javac, check=True)
        for seed in seeds:
            if not passes(f"seed-{seed}", lambda machine, seed=seed: judge(machine, draw(seed), classes)):
                failed.append(str(seed))

    if failed:
        sys.exit(f"failed; replay with: make ordered-jobs SEEDS='{' '.join(failed)}'")


if __name__ == "__main__":
    main()
