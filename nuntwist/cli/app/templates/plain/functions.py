"""Functions that run on the node. A page may call those that rules.toml names."""

import random

from nuntwist.app import App, Context, Refused

app = App()


@app.transaction
def roll(context: Context, sides: int) -> int:
    """Roll the die that all visitors see."""
    if not 2 <= sides <= 20:
        raise Refused("A die has 2 to 20 sides.")
    number = random.randint(1, sides)
    context.set("die", number)
    return number
