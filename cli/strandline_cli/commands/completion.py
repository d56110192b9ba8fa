"""`strandline completion`: prints the shell script that completes commands, options and resource names.

The script calls `strandline` for each completion, and `client.names_of` looks up the names.
"""

import os
from pathlib import Path

import click

_SHELLS = ("bash", "zsh", "fish")
_VARIABLE = "_STRANDLINE_COMPLETE"


@click.command()
@click.argument("shell", type=click.Choice(_SHELLS, case_sensitive=False), required=False)
def completion(shell: str | None) -> None:
    """Print the shell script that completes commands, options and names.

    Add this line to ~/.bashrc or ~/.zshrc:

        eval "$(strandline completion)"

    For fish, add this to ~/.config/fish/config.fish: strandline completion fish | source
    """
    from click.shell_completion import get_completion_class

    name = shell or Path(os.environ.get("SHELL", "")).name
    if name not in _SHELLS:
        raise click.UsageError(f"name the shell: strandline completion {'|'.join(_SHELLS)}")
    completion_class = get_completion_class(name)
    assert completion_class is not None
    root_command = click.get_current_context().find_root().command
    click.echo(completion_class(root_command, {}, "strandline", _VARIABLE).source())
