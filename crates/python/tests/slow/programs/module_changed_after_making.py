from pathlib import Path

from muster import Executor

Path("model.py").write_text("options = {'depth': 1}\nscale = 1\n\n\ndef run(x):\n    return x * scale, options\n")
import model  # noqa: E402 - the line above writes the module

executor = Executor(1)
model.scale = 10
model.options["depth"] = 3
print(executor.submit(model.run, 2).result())
executor.shutdown()
