# Alert rules for the queues of one cluster. They expect a gateway, scraped by the job `concoord-jobs`.
groups:
  - name: concoord-jobs
    rules:
      - alert: ConcoordJobMetricsMissing
        expr: max(up{job="concoord-jobs"}) == 0 or absent(up{job="concoord-jobs"})
        for: 5m
        annotations:
          summary: "No gateway reports the metrics of jobs: check the gateway, and the token of Prometheus"
      - alert: ConcoordQueueFails
        expr: max by (queue) (concoord_job_queue_up) == 0
        for: 5m
        annotations:
          summary: "The jobs of the queue {{ $labels.queue }} can't be counted: see the error of its method `counts`"
      - alert: ConcoordDeadJobs
        expr: max by (queue) (concoord_jobs{state="dead"}) > 0
        annotations:
          summary: "The queue {{ $labels.queue }} has {{ $value }} dead jobs: see `concoord jobs list --state dead`, then retry or delete them"
      - alert: ConcoordJobsWait
        expr: max by (queue) (concoord_job_ready_seconds) > 900
        for: 5m
        annotations:
          summary: "A job of the queue {{ $labels.queue }} has been ready for {{ $value | humanizeDuration }}: start a worker that has its task"
