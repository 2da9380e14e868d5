"""The commands that need Python, and the helpers of `concoord.testing`.

`main.py` starts each command. `concoord check` is in `check*.py`, `concoord object` in
`generate.py`, `concoord worker` in `job_worker.py`, and `concoord sql` in `sql_*.py`.
"""
