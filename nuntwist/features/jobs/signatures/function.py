"""A declared function, with the types of its arguments and of its result."""

from collections.abc import Callable
from typing import Any

from nuntwist.features.jobs.signatures.annotations import hints_of
from nuntwist.features.jobs.signatures.arguments import Arguments
from nuntwist.features.jobs.signatures.results import ResultType
from nuntwist.model.access.rules.definitions import FUNCTION_NAME


class Function:
    """A function that an application has declared as a transaction or a job.

    :param is_job: if so, the result is ignored, and the fields of Pydantic models are accepted by
        name as well as by alias.
    :ivar arguments: the parameters after the first.
    :ivar result: the type of the result; ``Any`` if there is no hint.
    :raise TypeError: if the name, the parameters or the return type are not suitable.
    """

    def __init__(self, function: Callable[..., Any], is_job: bool = False) -> None:
        self.function = function
        self.name = function.__name__
        if not FUNCTION_NAME.fullmatch(self.name):
            raise TypeError(f"{self.name} needs a name of up to 64 ASCII letters, digits and _")
        self.arguments = Arguments(function, by_name=is_job)
        returns = Any if is_job else hints_of(function, ["return"]).get("return", Any)
        self.result = ResultType(returns, f"the result of {self.name}")

    def decode(self, text: bytes) -> dict[str, Any]:
        """Validate a JSON object of arguments, and return them by name.

        :raise CommandError: if an argument is missing, unknown or of the wrong type.
        """
        return self.arguments.decode(text)
