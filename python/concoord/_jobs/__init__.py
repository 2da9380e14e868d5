"""The client's side of jobs: tasks, and the workers that run them.

A *task* is the user's function, and a *job* is one stored request to call that function. The
asyncio kind of task is always called an "asyncio task" here. A *run* is one call of the task for a
job. A job may need many runs, because a run ends when the task sleeps, waits or raises.

Each run begins at the first line of the task. The task *asks for a step* by calling `job.step`,
`job.sleep` or a similar method. If an earlier run has stored the step's *outcome* (a result, a
failure or a cancellation), the step returns or raises that outcome without calling the step's
function. This is called a *replay*.

A step whose function raises makes further *tries* by itself. Only the failure of its last try
reaches the task, and that failure is stored and final.

- `client` defines tasks, and starts and follows jobs.
- `worker` takes jobs, and calls their tasks.
- `run` performs the steps and waits of one run.
- `schedules` has the rules and calls of `Schedule`.
"""
