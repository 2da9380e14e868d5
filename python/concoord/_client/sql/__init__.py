"""SQL queries, which DuckDB runs on a copy of the objects. `docs/reference/sql.md` has the rules.

`queries.py` is `db.sql`. It lets the command `concoord sql` write the rows into a private folder
(`copies.py`). `engine.py` checks the query (`statements.py`), and runs it on those files.
"""
