"""The run's control. A product that reports nothing at all would have a quiet day too, so the day ends with a real problem."""

from consumers import Member
from deployment import Deployment
from feed import Feed
from prometheus import Prometheus


def check_that_a_stopped_consumer_is_reported(deployment: Deployment, prometheus: Prometheus) -> None:
    deployment.create_topic("abandoned")
    config = deployment.create_owner("abandoned")
    feed = Feed(deployment, config, "abandoned", partitions=[0])
    member = Member(deployment, config | {"group.id": "abandoned"}, feed.topic)
    feed.start(member)
    feed.stop()
    feed.await_delivery(member)
    member.close()

    # The group has no commit in these partitions.
    feed.write_backlog(partitions=[1, 2], hours_ago=1)

    def is_pending() -> bool:
        return bool(prometheus.series('ALERTS{alertname="LoggosGroupBehind",group="abandoned"}'))

    def is_found() -> bool:
        doctor = deployment.try_loggos("doctor")
        return doctor.returncode != 0 and "abandoned" in doctor.stdout

    deployment.wait_until("a stopped consumer with unread records meets the condition of LoggosGroupBehind", is_pending)
    deployment.wait_until("doctor reports that consumer", is_found)
