"""Machines with host names, disks and default ports, in namespaces that have no way out and end with the test."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

DEADLINE = 120
SUBNET = "10.70.0"
# The servers get these from the test's environment, for a machine that is too busy for the defaults.
PASSED_VARIABLES = ["LOGGOS_SESSION_TIMEOUT_MS", "LOGGOS_LEASE_MS", "LOGGOS_THREADS"]


def sh(line):
    subprocess.run(line, shell=True, check=True)


def eventually(what, question, pause=0.3, seconds=DEADLINE):
    deadline = time.monotonic() + seconds
    while not (answer := question()):
        assert time.monotonic() < deadline, f"timeout: {what}"
        time.sleep(pause)
    return answer


def isolated(test, has_names=True):
    """Runs `test` with a Network, as the first process of new namespaces, and exits."""
    if os.getpid() != 1:
        with tempfile.TemporaryDirectory(prefix="loggos-hosts-") as root:
            unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
            sys.exit(subprocess.call([*unshare, sys.executable, "-uB", *sys.argv], env={**os.environ, "HOSTS_ROOT": root}))

    network = Network(Path(os.environ["HOSTS_ROOT"]), has_names)
    try:
        test(network)
    except Exception:
        for log in sorted(network.root.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-int(os.environ.get("LOG_LINES", 30)) :], sep="\n")
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


class Network:
    def __init__(self, root, has_names):
        self.root = root
        self.has_names = has_names
        self.hosts = {}
        self.numbers = itertools.count(1)
        sh(f"ip link set lo up && ip link add lan up type bridge && ip addr add {SUBNET}.254/24 dev lan")
        sh("ip link set lan address 02:00:00:00:00:fe")

        (root / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (root / "hosts").touch()
        for name in "hosts", "nsswitch.conf":
            sh(f"mount --bind {root / name} /etc/{name}")
        self.publish_names()

    def install(self, binary):
        """Makes this binary the `loggos` of all machines."""
        (self.root / "loggos").unlink(missing_ok=True)
        (self.root / "loggos").symlink_to(Path(binary).resolve())

    def host(self, name):
        return self.hosts.get(name) or Host(self, name)

    def publish_names(self):
        lines = [f"{host.ip} {name}\n" for name, host in self.hosts.items() if self.has_names]
        # Overwritten at one length, so that no lookup finds an empty file.
        with open(self.root / "hosts", "r+") as file:
            file.write("".join(["127.0.0.1 localhost\n", *lines]).ljust(1024, "\n"))


class Host:
    """A machine with one shell, whose last background job is its server."""

    def __init__(self, network, name, has_own_mounts=False, has_real_disk=False):
        number = next(network.numbers)
        self.network = network
        self.name = name
        self.disk = network.root / f"disk{number}"
        self.data = self.disk / "loggos-data"
        self.log = network.root / f"{name}.log"
        self.output = network.root / f"output{number}"
        sh(f"mkdir {self.disk} && mount -t tmpfs -o size=800m disk {self.disk}")
        if has_real_disk:
            # `loggos doctor` warns of tmpfs. The image is still in memory, under its own mount.
            image = self.disk / "image"
            sh(f"mount -o remount,size=1100m {self.disk} && mkfs.ext4 -q -m 0 -O ^has_journal {image} 1g >/dev/null")
            sh(f"mount -o loop {image} {self.disk} && rmdir {self.disk}/lost+found")

        variables = {"PATH": f"{network.root}:{os.environ['PATH']}", "HOME": self.disk, "NO_COLOR": "1"}
        variables.update({name: os.environ[name] for name in PASSED_VARIABLES if name in os.environ})
        namespaces = ["--net", "--uts", "--mount"] if has_own_mounts else ["--net", "--uts"]
        self.shell = subprocess.Popen(
            ["unshare", *namespaces, "bash"], stdin=subprocess.PIPE, cwd=self.disk, env=variables, text=True, bufsize=1
        )
        self.must("ip link set lo up")
        sh(f"ip link add v{number} up master lan type veth peer name eth0 netns {self.shell.pid}")
        self.move(name)

    @property
    def address(self):
        return self.name if self.network.has_names else self.ip

    def move(self, name):
        """Gives the machine this name and a new IP address."""
        self.network.hosts.pop(self.name, None)
        self.network.hosts[name] = self
        self.name = name
        home = self.network.root / f"home-{name}"
        home.unlink(missing_ok=True)
        home.symlink_to(self.disk.name)

        self.ip = f"{SUBNET}.{next(self.network.numbers)}"
        self.must(f"echo {name} >/proc/sys/kernel/hostname && ip addr flush dev eth0 && ip link set eth0 up")
        self.must(f"ip addr add {self.ip}/24 dev eth0 && ip route add default via {SUBNET}.254")
        self.network.publish_names()

    def run(self, command):
        """The exit code and the output of a line. That of a background job goes to the log."""
        code = self.output.with_suffix(".code")
        code.write_text("")
        self.output.write_text("")
        target = self.log if command.endswith("&") else self.output
        self.shell.stdin.write(f"{{ {command}\n}} </dev/null >>{target} 2>&1; echo $? >{code}\n")

        deadline = time.monotonic() + DEADLINE
        while not code.read_text():
            assert time.monotonic() < deadline, f"timeout: {self.name}$ {command}\n{self.output.read_text()[-600:]}"
            time.sleep(0.02)
        return int(code.read_text()), self.output.read_text()

    def must(self, command):
        code, output = self.run(command)
        assert code == 0, f"{self.name}$ {command}\n{output}"
        return output

    def succeeds(self, command):
        return self.run(command)[0] == 0

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(self.must("echo $!")), signal.SIGKILL)
        self.must("wait")

    def wipe(self):
        self.must("rm -r loggos-data")

    def status(self):
        code, output = self.run("loggos coordinator status --json")
        return json.loads(output) if code == 0 else None
