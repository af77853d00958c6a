"""A function that an application has declared with ``@app.query``."""

from collections.abc import Callable
from typing import Any

from nuntwist.client.values.generics import unaliased
from nuntwist.features.jobs.signatures.arguments import Id
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.model.access.rules.templates import Template


class QueryFunction(Function):
    """A query function.

    :param shared: a pattern such as ``messages/{room}/*``, or a key. One run serves all who may
        list it. With None, each result belongs to one principal.
    :raise TypeError: if a variable of the pattern is not an ``Id`` parameter.
    :raise ValueError: if the pattern is invalid.
    """

    def __init__(self, function: Callable[..., Any], shared: str | None = None) -> None:
        super().__init__(function)
        self.shared = shared
        if shared is None:
            return
        about = f"`shared` of the query {self.name}"
        if type(shared) is not str:
            raise TypeError(f'{about} must be a pattern, such as "messages/{{room}}/*"')
        try:
            variables = Template(shared.removesuffix("/*")).places
        except ValueError as error:
            raise ValueError(f"{about} is invalid: {error}") from None
        for name in variables:
            if unaliased(self.arguments.hints.get(name)) != Id:
                raise TypeError(f"{about} needs the parameter `{name}: Id`")

    def shared_pattern(self, arguments: bytes, is_limited: bool) -> bytes | None:
        """Validate a JSON object of arguments, and return ``shared`` with its variables filled in.

        :param is_limited: whether the arguments come from a visitor.
        :raise CommandError: if the arguments are invalid.
        """
        decoded = self.arguments.decode(arguments, is_limited)
        return None if self.shared is None else self.shared.format_map(decoded).encode()
