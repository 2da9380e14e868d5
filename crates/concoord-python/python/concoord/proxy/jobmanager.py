"""The proxy of the example `JobManager`, created as for any class in Python."""

from concoord import proxy_for
from concoord._client.example_proxies import with_truth
from concoord.object import jobmanager

JobManager = proxy_for(jobmanager.JobManager)
with_truth(JobManager)
