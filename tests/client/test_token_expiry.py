"""A token that expires also ends the connections that it has opened."""

from datetime import UTC, datetime, timedelta

import pytest
from support.cluster import Cluster
from support.waiting import until

from concoord.exception import ConcoordError
from concoord.proxy import Counter


@pytest.mark.long
def test_token_expires_at_its_time_of_day(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        cluster.serve([0], "-o", "concoord.object.counter.Counter")
        token, end = tmp_path / "token", datetime.now(UTC) + timedelta(seconds=15)
        expiry = end.replace(tzinfo=None).isoformat()
        cluster.output("key", "client", "web", "--call", "*", "--expires", expiry, "-o", token)
        with Counter(f"{cluster.bootstrap}?key={token}") as counter:
            counter.increment()
            # The replica closes the connection, perhaps during a call.
            with pytest.raises(ConcoordError):
                until(counter.increment, 60)
        assert datetime.now(UTC) >= end
        refused = cluster.run("call", "increment", "-b", cluster.bootstrap, "--key", token)
        assert (refused.returncode, "expired" in refused.stderr) == (8, True)
