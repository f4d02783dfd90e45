"""kazoo against a secured coordinator: each way to log in, and what is refused.

usage: kazoo_secured.py ADDRESS DIR     DIR has the files of the users app (password `se:cret`) and cert, both with /apps/a
"""

import sys

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl

address, files = sys.argv[1:]


def connect(**login):
    client = KazooClient(address, timeout=30, use_ssl=True, ca=f"{files}/app-registry/ca.pem", **login)
    client.start(60)
    return client


def refused(call, *arguments):
    try:
        call(*arguments)
    except NoAuthError:
        return
    raise AssertionError(f"{call.__name__}{arguments} was allowed")


for auth in (None, [("digest", "app:wrong")], [("digest", "nobody:se:cret")], [("digest", "cert:")]):
    stranger = connect(auth_data=auth)
    for path in ("/", "/apps/a", "/absent", "/zookeeper/config"):
        for call in (stranger.exists, stranger.get, stranger.get_children, stranger.create, stranger.delete):
            refused(call, path)
    stranger.stop()

pem = f"{files}/cert-registry/client.pem"
digest = connect(auth_data=[("digest", "app:se:cret")])
sasl = connect(sasl_options={"mechanism": "DIGEST-MD5", "username": "app", "password": "se:cret"})
x509 = connect(certfile=pem, keyfile=pem)
for client in (digest, sasl, x509):
    with client.Lock("/apps/a/locks/one"):
        client.create("/apps/a/item-", sequence=True)
    for path in ("/controller", "/config/users", "/cluster/security", "/apps/ab", "/zookeeper/loggos/policy"):
        for call in (client.exists, client.get, client.create, client.delete):
            refused(call, path)

for owner, scheme, name in ((sasl, "sasl", "app"), (x509, "x509", "CN=cert")):
    path = digest.create(f"/apps/a/{scheme}", b"private", [make_acl(scheme, name, all=True)])
    assert owner.get(path)[0] == b"private"
    refused(digest.get, path)
    owner.stop()
digest.stop()
