"""SQL queries, which DuckDB runs on a copy of the objects. `Session.sql` has the rules.

`queries.py` is `db.sql`. It runs the command `concoord sql` (`copies.py`), which sends files with
the rows (`copied_tables.py`). `engine.py` checks the query (`statements.py`), runs it on views of
those files (`views.py`, `references.py`), and explains its errors (`advice.py`).
"""
