"""The faults. Packets are dropped where they arrive, so their sender learns nothing."""

from collections.abc import Callable

from testbed import Host, Testbed

LARGE = "meta length > 1450"


def drop(sender: Host, receiver: Host, which: str = "") -> None:
    receiver.must("nft add table inet faults")
    receiver.must("nft 'add chain inet faults arriving { type filter hook input priority 0; }'")
    receiver.must(f"nft 'add rule inet faults arriving ip saddr {sender.ip} {which} drop'")


def cut(one: Host, others: list[Host], which: str = "") -> None:
    for other in others:
        drop(one, other, which)
        drop(other, one, which)


def firewall(dialler: Host, listener: Host) -> None:
    drop(dialler, listener, "tcp dport { 2181, 2888, 3888, 9092 }")


def slow_down(one: Host, other: Host) -> None:
    for sender, receiver in (one, other), (other, one):
        # A queue of ten packets has no room for the larger ones that the kernel splits later.
        sender.must("ip link set eth0 gso_max_segs 1")
        sender.must("tc qdisc add dev eth0 root handle 1: htb")
        sender.must("tc class add dev eth0 parent 1: classid 1:1 htb rate 1mbit")
        sender.must("tc qdisc add dev eth0 parent 1:1 bfifo limit 15000")
        sender.must(f"tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {receiver.ip} flowid 1:1")


def kill_without_name_servers(testbed: Testbed, silent: int) -> None:
    victim = testbed.partition_leader()
    for name_server in testbed.name_servers[:silent]:
        name_server.is_silent = True
    victim.kill()


def repair(testbed: Testbed) -> None:
    for name_server in testbed.name_servers:
        name_server.is_silent = False
    for host in testbed.hosts:
        host.must("nft flush ruleset")
        host.run("tc qdisc del dev eth0 root")


# Each gets the testbed, the host of the coordinator's leader, and the two others.
FAULTS: dict[str, Callable[[Testbed, Host, Host, Host], None]] = {
    "kill": lambda testbed, leader, second, third: leader.kill(),
    "link-of-leader": lambda testbed, leader, second, third: cut(leader, [second]),
    "link-of-followers": lambda testbed, leader, second, third: cut(second, [third]),
    "one-direction": lambda testbed, leader, second, third: drop(second, leader),
    "firewall": lambda testbed, leader, second, third: firewall(second, third),
    "large-packets": lambda testbed, leader, second, third: drop(leader, second, LARGE),
    "wrong-mtu": lambda testbed, leader, second, third: cut(third, [leader, second], LARGE),
    "slow-link": lambda testbed, leader, second, third: slow_down(leader, second),
    "isolation": lambda testbed, leader, second, third: cut(leader, [second, third]),
    "slow-lookups": lambda testbed, leader, second, third: kill_without_name_servers(testbed, 1),
    "failed-lookups": lambda testbed, leader, second, third: kill_without_name_servers(testbed, 2),
}
