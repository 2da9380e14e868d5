"""Finds state that a class keeps where it is not stored, and caches that can become stale.

A worker refuses new code with such a fault (`refusal`), and `concoord check` reports it. A false
alarm stops an installation, so these rules report only what the source and the imported values
show. They run none of the user's code.

`program` reads the source, `calls` selects what runs during a call, and `changes` tells which
values an expression changes. The rules are in `shared`, `reads` and `caches`. `imports` is no
rule: it finds the packages that a call may import.
"""
