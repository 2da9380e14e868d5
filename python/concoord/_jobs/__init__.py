"""The client's side of jobs: tasks, and the workers that run them.

worker ─▶ execution ─▶ task ─▶ job ─▶ run ─┬─▶ ledger      which steps have ended, and how
or local      ▼                 ▼      ▲   ├─▶ scheduler   threads or asyncio
         attempt_end       races, retries  └─▶ lease       the calls to the queue
"""
