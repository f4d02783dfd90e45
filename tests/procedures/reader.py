"""Types a guide's sections on named hosts. After each, a client on another host must write, and `loggos doctor` must pass."""

import json
import re
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

import guides
from guides import Command, Event
from hosts import Host, Network, eventually
from traffic import Application, LockUsers

# A guide may print a server's start without `&`, for a terminal of its own.
STARTS_SERVER = re.compile(r"loggos (serve|coordinator --)")
# On a busy machine, `doctor` takes half a minute, and some of its requests time out.
DOCTOR_DEADLINE = 360
IN_SYNC = "until loggos health --in-sync; do sleep 1; done"
# The hosts' shells reach each other's home directories through the mounts of the namespaces' first process.
SCP = 'scp() {{ cp "${{@:1:$#-1}}" "/proc/1/root{root}/home-$(tr -d : <<<"${{!#}}")/"; }}'

Events = Mapping[str, Callable[[], object]]


class Reader:
    def __init__(self, network: Network, binary: str, peers: Path) -> None:
        self.network = network
        self.binary = binary
        self.peers = peers
        network.install(binary)

        self.application = Application("orders")
        self.lock_users: LockUsers | None = None
        # The flags of `loggos user create` for the application; `None` while it needs no login.
        self.user_flags: str | None = None
        # Whether servers listen on the network. Otherwise no client on another host can write.
        self.is_reachable = True
        # Whether the brokers start one after the other, and so get the ids that the guide prints.
        self.has_ordered_ids = False
        # The names of `doctor`'s findings that the guide's own steps cause.
        self.intended_findings: Collection[str] = ()
        # Prepares each new machine.
        self.on_new_host: Callable[[Host], object] = lambda _: None
        # Types a command, and returns what it prints. A story replaces this for what a guide says in prose.
        self.type_command: Callable[[Host, str], str] = Host.must

    def host(self, name: str) -> Host:
        if name not in self.network.hosts:
            host = Host(self.network, name, has_own_mounts=True, has_real_disk=True)
            host.must("mkdir -p .system/{lib,mnt} && mount --bind .system/lib /var/lib && mount --bind .system/mnt /mnt")
            host.must(SCP.format(root=self.network.root))
            self.on_new_host(host)
        return self.network.hosts[name]

    def hosts(self, names: str) -> list[Host]:
        return [self.host(name) for name in names.split(",")]

    def run(self, names: str, *commands: str) -> None:
        """Types commands that prepare a section, and that no guide prints."""
        for command in commands:
            self.type_step(Command(names.split(","), command))

    def read(self, section: str, on: str = "", events: Events | None = None, replacing: Mapping[str, str] | None = None) -> None:
        """Types a section, and checks the cluster. `on` has the hosts for `each$`, and for commands without a prompt."""
        print(f"\n== {section}")
        steps = guides.steps(section)
        assert steps, f"{section} has no commands"
        unused = set(events or ())

        # A name must resolve before the command that mentions it.
        for step in steps:
            if isinstance(step, Command) and len(step.hosts) > 1:
                self.hosts(",".join(step.hosts))

        for step in steps:
            if isinstance(step, Event):
                print(step.text)
                (events or {})[step.text]()
                unused.discard(step.text)
                continue

            text = step.text
            for printed, instead in (replacing or {}).items():
                text = text.replace(printed, instead)
            self.type_step(Command(on.split(",") if step.hosts in ([], ["each"]) else step.hosts, text, step.output))

        assert not unused, f"{section} lacks {unused}"
        self.check()

    def type_step(self, step: Command) -> None:
        hosts = self.hosts(",".join(step.hosts))
        command = self.with_addresses(step.text)
        is_in_foreground = STARTS_SERVER.match(command) and not command.endswith("&")
        for host in hosts:
            print(f"{host.name}$ {command}")
            self.type_on(host, f"{command} &" if is_in_foreground else command, self.with_addresses(step.output))

        # A reader waits for the banner.
        if STARTS_SERVER.match(command) and (is_in_foreground or step.output):
            for host in hosts:
                eventually(f"{host.name} is ready", lambda: host.succeeds("loggos health"))

    def type_on(self, host: Host, command: str, expected: str) -> None:
        printed = self.type_command(host, command)

        def is_as_printed() -> bool:
            nonlocal printed
            # A member's health lags behind its readiness.
            if command.endswith("coordinator members"):
                printed = self.type_command(host, command)
            return guides.has_output(printed, expected, self.has_ordered_ids)

        try:
            assert eventually("the members are as printed", is_as_printed) if "members" in command else is_as_printed()
        except AssertionError:
            raise AssertionError(f"{host.name}$ {command}\nprints:\n{printed}\nand not:\n{expected}") from None

    def with_addresses(self, text: str) -> str:
        """In a network without names, IP addresses take their place."""
        if self.network.has_names:
            return text
        names = r"(?<=--join )[a-e]\b|(?<=--peer-advertise )[a-e]\b|\b[a-e](?=:2)"
        return re.sub(names, lambda name: self.host(name[0]).address, text)

    def servers(self) -> list[Host]:
        """The hosts on which a server runs."""
        return [host for host in list(self.network.hosts.values()) if host.succeeds("loggos health --live")]

    def check(self) -> None:
        servers = self.servers()
        if self.is_reachable:
            if not self.application.is_running:
                self.start_application(servers[0])
            self.application.await_progress()
        if self.lock_users:
            self.lock_users.await_progress()

        for server in servers:
            self.check_doctor(server)
        print(f"doctor passes on {','.join(host.name for host in servers) or 'no server'}")

    def check_doctor(self, host: Host) -> None:
        """A finding may last for a moment after a step, as that of a replica which catches up."""
        failed: list[dict[str, str]] = []

        def passes() -> bool:
            code, output = host.run("loggos doctor --json 2>/dev/null")
            failed[:] = [check for check in json.loads(output) if check["status"] != "ok"]
            assert (code == 0) == (not failed), f"doctor exits with {code} on {host.name}: {output}"
            return all(check["name"] in self.intended_findings for check in failed)

        try:
            eventually(f"doctor passes on {host.name}", passes, pause=2, seconds=DOCTOR_DEADLINE)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{json.dumps(failed, indent=2)}") from None
        for check in failed:
            print(f"{host.name}: as the guide intends, {check['finding']}")

    def start_application(self, server: Host) -> None:
        """Creates the application's topic and user on this server, unless they exist, and has it write there."""
        topic = self.application.topic
        server.must(f"loggos topic describe {topic} || loggos topic create {topic} --partitions 8")
        if self.user_flags is None:
            brokers = re.findall(r'"address": "([^"]+)"', server.must("loggos broker list --json"))
            self.application.start({"bootstrap.servers": ",".join([server.address, *brokers[1:]])})
            return

        server.must(f"loggos user create application --admin --for librdkafka {self.user_flags}")
        self.restart_application(server, "application.conf")

    def restart_application(self, host: Host, file: str) -> None:
        """The application gets a file that `loggos user` has written on this host, and nothing else."""
        settings = dict(re.findall(r"^([a-z.]+)=(.*)$", (host.disk / file).read_text(), re.M))
        # The host's disk may be gone before the application reconnects.
        settings["ssl.ca.pem"] = Path(settings.pop("ssl.ca.location")).read_text()
        self.application.start(settings)
        self.application.await_progress()
