"""The backups and restores of docs/guides/backups.md, and the changes of docs/guides/disks.md."""

from reader import Reader
from traffic import Application

from stories import layouts, zookeeper


def backups(reader: Reader) -> None:
    # The page begins with lone servers on loopback.
    reader.is_reachable = False
    reader.read("backups.md", on="tiered")

    # The store's snapshots are seconds old.
    reader.run("tiered", "loggos serve --tier /mnt/history --data-dir /var/lib/loggos")
    reader.read("backups.md#restore-last-nights-backup", on="tiered", replacing={"12h": "1s"})
    assert reader.host("tiered").must("loggos consume orders --stop-at-end | wc -l").strip() == "1000"
    reader.run("tiered", "kill $!; wait")

    reader.run("a", "mkdir /mnt/a /mnt/b")
    reader.read("backups.md#copy-a-data-directory")
    reader.read("backups.md#start-from-a-copy")
    reader.run("a", "kill $!; wait")

    reader.is_reachable = True
    reader.application = Application("traffic")
    zookeeper.install(reader, "zk", "tickTime=500")
    reader.read("backups.md#with-an-external-zookeeper")


def cluster_from_files(reader: Reader) -> None:
    layouts.three_servers(reader)
    reader.application.stop()

    # These are copies of servers that had not stopped.
    for host in reader.hosts("a,b,c"):
        host.kill()
    reader.run("a,b,c", "cp -a loggos-data copy && rm -r loggos-data && mv copy loggos-data", layouts.SERVE)
    reader.read("backups.md#restore-a-cluster-from-files", on="a")


def disks(reader: Reader) -> None:
    reader.run("a", "export LOGGOS_LISTEN=0.0.0.0:9092 LOGGOS_DATA_DIR=/var/lib/loggos", "mkdir /mnt/{a,b,c}", "loggos serve")
    reader.check()

    reader.run("a", "kill $!; wait")
    reader.read("disks.md#add-a-disk", on="a")
    reader.read("disks.md#moving-replicas", on="a", replacing={"/mnt/a/logs": "/var/lib/loggos/broker"})
