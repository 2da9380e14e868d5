"""The proxy of the example `JobManager`, created as for any class in Python."""

from concoord import proxy_for
from concoord.object import jobmanager

JobManager = proxy_for(jobmanager.JobManager)
