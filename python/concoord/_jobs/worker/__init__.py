"""The job worker: it takes jobs, calls their tasks, and makes their calls to the queue."""
