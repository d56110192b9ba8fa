"""Names a topic by its name and its id, where several topics may have had the name. No topic's name has a "+"."""


def alias_of(name: str, topic_id: bytes) -> str:
    """Return `<name>+<topic id in 32 hexadecimal digits>`."""
    return f"{name}+{topic_id.hex()}"


def name_in(alias: str) -> str:
    """Return the topic's name in an alias. A plain name is returned as it is."""
    return alias.partition("+")[0]
