"""`python -m durahub` runs the program, even if its folder is not in PATH."""

import os
import signal
import subprocess
import sys

from durahub._program import program_path

if __name__ == "__main__":
    if sys.platform == "win32":
        # Windows cannot replace a process. The program gets Ctrl-C too, and decides when to end.
        signal.signal(signal.SIGINT, lambda *_: None)
        sys.exit(subprocess.call([program_path(), *sys.argv[1:]]))
    os.execv(program_path(), ["durahub", *sys.argv[1:]])
