"""The `strandline` command. It assembles the program, so it may import every other package.

Imports point downwards:
`main -> commands -> dev -> console, export, mirror, restore -> schemas -> client -> store -> output`.
"""
