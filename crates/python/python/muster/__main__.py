"""``python -m muster`` runs the ``muster`` command, even if that command is not in ``PATH``."""

from ._binary import main

if __name__ == "__main__":
    main()
