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


class KeepOverloads(griffe.Extension):
    """Shows the methods of stubs that have overloads. Griffe drops those that lack a body."""

    def on_class_members(self, *, cls: griffe.Class, **_: object) -> None:
        """Show the first overload of each, which is the one that replicas read."""
        for name, overloads in list(cls.overloads.items()):
            if overloads and name not in cls.members:
                cls.set_member(name, cls.overloads.pop(name)[0])
