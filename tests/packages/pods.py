#!/usr/bin/python3
"""Prints one pod of the StatefulSet as Kubernetes would create it, for `podman kube play`.

Usage: pods.py MANIFEST ORDINAL IMAGE DATA_DIRECTORY
"""

import re
import sys
from pathlib import Path
from typing import Any

import yaml


def pod(stateful_set: dict[str, Any], ordinal: str, image: str, data: str) -> dict[str, Any]:
    name = f"{stateful_set['metadata']['name']}-{ordinal}"
    spec = stateful_set["spec"]["template"]["spec"]
    fields = {"metadata.name": name, "metadata.namespace": "test"}
    container = spec["containers"][0]
    values: dict[str, str] = {}
    for variable in container["env"]:
        text = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        values[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], text)
    container["env"] = [{"name": key, "value": value} for key, value in values.items()]
    container["image"] = image
    # podman would publish the ports on the host, and run the probe as curl inside the image.
    del container["ports"], container["livenessProbe"]
    spec["hostname"] = name
    spec["volumes"] = [{"name": "data", "hostPath": {"path": data}}]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"packages-test-{name}"}, "spec": spec}


if __name__ == "__main__":
    documents = yaml.safe_load_all(Path(sys.argv[1]).read_text())
    print(yaml.safe_dump(pod(next(one for one in documents if one["kind"] == "StatefulSet"), *sys.argv[2:])))
