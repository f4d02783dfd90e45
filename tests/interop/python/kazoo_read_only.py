"""kazoo with read_only against a cell that loses its majority and gets it back. What happens to the cell is announced on
standard input, what was seen on standard output, a word a line each."""

import sys
import time

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NotReadOnlyCallError, OperationTimeoutError, SessionExpiredError
from kazoo.protocol.states import KeeperState
from kazoo.retry import KazooRetry

TIMEOUT = 60
hosts = sys.argv[1]


def wait_for(what, state):
    deadline = time.monotonic() + TIMEOUT
    while zk.client_state != state:
        assert time.monotonic() < deadline, f"{what}: {zk.client_state}"
        time.sleep(0.02)


def await_word(word):
    line = sys.stdin.readline().strip()
    assert line == word, line


def refused(call, *arguments):
    """The connection may change its server while we ask."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        try:
            call(*arguments)
        except NotReadOnlyCallError:
            return
        except (ConnectionLoss, OperationTimeoutError):
            time.sleep(0.05)
    raise AssertionError(f"{call} is not refused")


zk = KazooClient(hosts=hosts, timeout=30, read_only=True, connection_retry=KazooRetry(max_tries=-1, max_delay=0.5))
zk.start(timeout=TIMEOUT)
wait_for("it may write", KeeperState.CONNECTED)
zk.create("/kept", b"before", ephemeral=True)
session = zk.client_id[0]
print("written", flush=True)

await_word("lost")
wait_for("it may read", KeeperState.CONNECTED_RO)
data, stat = zk.retry(zk.get, "/kept")
assert (data, stat.ephemeralOwner) == (b"before", session), (data, stat)
assert "kept" in zk.retry(zk.get_children, "/")
refused(zk.create, "/more")
refused(zk.set, "/kept", b"after")
refused(zk.delete, "/kept")
refused(zk.reconfig, None, "1", None)
print("read", flush=True)

await_word("back")
wait_for("it may write again", KeeperState.CONNECTED)
deadline = time.monotonic() + TIMEOUT
while True:
    try:
        zk.set("/kept", b"after")
        break
    except (ConnectionLoss, NotReadOnlyCallError, SessionExpiredError):
        assert time.monotonic() < deadline, zk.client_state
        time.sleep(0.05)
assert zk.client_id[0] == session, "the session was in time"
zk.stop()
print("kazoo: ok", flush=True)
