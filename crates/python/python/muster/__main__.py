"""``python -m muster`` is the command ``muster``, also where the environment is not in ``PATH``."""

from ._binary import main

if __name__ == "__main__":
    main()
