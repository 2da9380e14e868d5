"""Formats figures as Markdown tables."""

from collections.abc import Iterable, Iterator, Sequence

Row = dict[str, object]
"""The cells of a row, by the titles of their columns."""

Rows = Iterator[Row]


def table(head: Sequence[str], rows: Iterable[Iterable[object]]) -> str:
    """Return a whole table."""
    return "\n".join(map(_line, [head, ["---"] * len(head), *rows]))


def print_rows(rows: Iterable[Row]) -> None:
    """Print each row as soon as it is measured. A row with other columns begins a new table."""
    head: list[str] = []
    for row in rows:
        if head != list(row):
            head = list(row)
            print(f"\n{table(head, [])}")
        print(_line(row.values()))


def cell(value: object) -> str:
    """Round a measured figure to about three digits."""
    if isinstance(value, float):
        return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"
    return f"{value:,}" if isinstance(value, int) else str(value)


def _line(values: Iterable[object]) -> str:
    return f"| {' | '.join(map(cell, values))} |"
