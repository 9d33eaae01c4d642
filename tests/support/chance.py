"""Random choices from a seed."""


def some(chance, **choices):
    """Returns random settings. Each value is a probability and a list to choose from."""
    return {key: chance.choice(values) for key, (share, values) in choices.items() if chance.random() < share}
