"""One run of a task: its steps, their tries, its waits and its races.

task ─▶ job ─▶ run ─┬─▶ ledger         which steps have ended, and how
▼      ▲   ├─▶ retries        whether a failed step tries again
races ─┘   ├─▶ scheduler      threads or asyncio
└─▶ worker.lease   the calls to the queue
"""
