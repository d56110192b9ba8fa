"""The build hook that adds the compiled record scanner to a wheel. Without a compiler (`CC=false`), the wheel is pure."""

import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PACKAGE = "strandline_broker/wire"


class ScannerHook(BuildHookInterface):
    """Compiles the scanner into the wheel or, for an editable install, beside its source."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile before Hatchling collects the files."""
        source_directory = Path(self.root, "broker", PACKAGE)
        scanner_build = runpy.run_path(str(source_directory / "scanner_build.py"))
        self._scratch = tempfile.TemporaryDirectory()
        is_editable = version == "editable"
        try:
            binary = scanner_build["compile_into"](
                source_directory if is_editable else Path(self._scratch.name)
            )
        except scanner_build["CompileError"] as error:
            self.app.display_warning(f"{error}\nThe record scanner will run uncompiled, which is slower.")
            return
        if not is_editable:
            build_data["force_include"][str(binary)] = f"{PACKAGE}/{binary.name}"
            build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the binary that the wheel now contains."""
        self._scratch.cleanup()
