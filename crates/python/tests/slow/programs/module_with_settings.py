from pathlib import Path

from muster import Executor

Path("physics.py").write_text("GRAVITY = 9.81\n\n\ndef fall(seconds):\n    return GRAVITY * seconds\n")
import physics  # noqa: E402 - the line above writes the module

physics.GRAVITY = 2.0
with Executor(2) as executor:
    print(list(executor.map(physics.fall, range(4))))
