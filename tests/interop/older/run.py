"""Runs older clients and older request versions on real servers, one check at a time.

`tests/setup --older-clients` fetches Kafka 3.9 and Debian's kafka-python. LOGGOS_BINARY names the binary, by default
target/release/loggos. A failed check keeps its logs and data in target/tmp.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "applications"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "harness"))
import backlog
import differential
import exchange
import rates
from runner import main

CHECKS = {
    "differential": differential.run,
    "topics": exchange.on_each_kind_of_topic,
    "secure": exchange.with_security,
    "failover": exchange.over_a_failover,
    "backlog": backlog.run,
}
# It needs a quiet machine.
BENCHMARKS = {"rates": rates.run}

if __name__ == "__main__":
    main(__doc__, CHECKS | BENCHMARKS, list(CHECKS))
