"""Brokers on a real ZooKeeper, as in docs/guides/zookeeper.md."""

import guides
from reader import IN_SYNC, Reader

from stories import security

JAVA = "java -Xmx200m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
ZOO_CFG = ["dataDir=/var/lib/zookeeper", "clientPort=2181", "admin.enableServer=false"]
# Stands in for ZooKeeper's script, which the jars lack.
ZK_SERVER = """zkServer.sh() {{
  if [ $1 = start ]; then
    {java} org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg >>{log} 2>&1 &
    until (: </dev/tcp/127.0.0.1/2181) 2>/dev/null; do sleep 0.2; done
  else
    kill $!; wait
  fi
}}"""


def install(reader: Reader, names: str, *settings: str) -> None:
    for host in reader.hosts(names):
        (host.disk / "zoo.cfg").write_text("\n".join([*ZOO_CFG, *settings, ""]))
        host.must(ZK_SERVER.format(java=f"{JAVA} -cp '{reader.peers}/zookeeper/lib/*'", log=host.log))


def come_and_leave(reader: Reader) -> None:
    reader.hosts("a,b,c")
    members = [f"server.{number}=zk{number}:2888:3888" for number in (1, 2, 3)]
    install(reader, "zk1,zk2,zk3", "tickTime=2000", "initLimit=10", "syncLimit=5", *members)
    reader.run("zk1,zk2,zk3", "mkdir /var/lib/zookeeper && uname -n | tr -d zk >/var/lib/zookeeper/myid", "zkServer.sh start")

    reader.read("zookeeper.md")
    reader.read("zookeeper.md#leave-zookeeper")


def secured(reader: Reader) -> None:
    reader.user_flags = ""
    brokers = reader.hosts("a,b,c")
    security.issue_certificate(reader, reader.host("zk"))
    tls = ["secureClientPort=2281", "ssl.keyStore.location=zk.pem", "ssl.keyStore.type=PEM", "ssl.clientAuth=none"]
    install(reader, "zk", "tickTime=2000", "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory", *tls)
    reader.run("zk", "cat tls.key tls.crt >zk.pem", "zkServer.sh start")

    (properties,) = guides.blocks("zookeeper.md#secure-it", "properties")
    properties = properties.replace("/etc/zookeeper/ca.pem", f"{reader.network.root}/company-ca.pem")
    for broker in brokers:
        (broker.disk / "zk.properties").write_text(properties)
    reader.read("zookeeper.md#secure-it")

    def restart_with_new_password() -> None:
        steps = guides.steps("zookeeper.md#secure-it")
        (serve,) = [step.text for step in steps if isinstance(step, guides.Command) and "loggos serve" in step.text]
        for broker in brokers:
            (broker.disk / "zk.properties").write_text(properties.replace("PASSWORD", "ANOTHER"))
            reader.run(broker.name, "until loggos health --can-stop; do sleep 1; done", "kill $!; wait", serve, IN_SYNC)

    restart = {"# Each broker gets the new password in its zk.properties, and restarts in turn.": restart_with_new_password}
    reader.read("zookeeper.md#change-the-password", events=restart)
