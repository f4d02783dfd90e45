"""How PostgreSQL's programs are run."""

from machine import PEERS, Machine

PROGRAMS = PEERS / "postgres/bin"
# PostgreSQL refuses to run as root, and its processes leave their process group. In these namespaces the user is
# `nobody`, and killing the first process ends all others and frees their shared memory.
CONTAINED = ["unshare", "--map-user=65534", "--map-group=65534", "--ipc", "--pid", "--kill-child", "--mount-proc"]
# Nothing of a killed server may stay behind in /tmp or /dev/shm.
SETTINGS = {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap", "fsync": "off"}


def sql(machine: Machine, port: int, statement: str) -> str:
    connection = f"host=127.0.0.1 port={port} user=postgres"
    return machine.run([PROGRAMS / "psql", "--no-psqlrc", "--tuples-only", "--no-align", "-c", statement, connection]).strip()
