"""The clients of job queues: tasks, handles, and the loop of a job worker."""
