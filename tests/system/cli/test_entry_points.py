"""Every way to start the command that scripts or a running `strandline dev` of an earlier version may use."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    "arguments",
    [
        ("-m", "strandline_cli"),
        ("-m", "strandline_operator.cli"),
        ("-c", "from strandline_operator.cli import main; main()"),
    ],
)
def test_the_command_starts(arguments):
    printed = subprocess.check_output([sys.executable, *arguments, "--version"], text=True)
    assert printed.startswith("strandline, version ")
