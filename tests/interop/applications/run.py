"""Runs the applications of docs/guides/works-with.md on real servers, one at a time, each over a failover.

`tests/setup --applications` fetches them. LOGGOS_BINARY names the binary, by default target/release/loggos.
A failed run keeps its logs and data in target/tmp.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "harness"))
import debezium
import mirror_maker
import patroni
import spark
import spring
from runner import Check, main

APPLICATIONS: dict[str, Check] = {
    "debezium": debezium.run,
    "spark": spark.run,
    "spring": spring.run,
    "mirror-maker": mirror_maker.run,
    "patroni": patroni.run,
}


if __name__ == "__main__":
    main(__doc__, APPLICATIONS, list(APPLICATIONS))
