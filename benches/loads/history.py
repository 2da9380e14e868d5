"""The loads of `revisions`, with and without the history."""

from argparse import Namespace
from collections.abc import Callable

from loads import revisions
from runner import builds
from runner.tables import Rows


def options(add: Callable) -> None:
    revisions.comparison_options(add, least=0.9)


def run(options: Namespace) -> Rows:
    build = builds.revision("with history", None, options.program)
    return revisions.compare(build.without_history(), build, options)
