"""An extension of Griffe, which reads the docstrings for the API reference."""

import re

import griffe


class FenceExamples(griffe.Extension):
    """Turns `>>>` examples into code blocks. Markdown would show them as quotations."""

    def on_instance(self, *, obj: griffe.Object, **_: object) -> None:
        """Change the docstring of a module, class or function."""
        if docstring := obj.docstring:
            docstring.value = re.sub(
                r"(?m)^>>> .*(\n.+)*", "```pycon\n\\g<0>\n```", docstring.value
            )
