# Activates .venv, from the root of the repository.
# shellcheck shell=bash

export VIRTUAL_ENV="$PWD/.venv"
# With another Python, cargo would build PyO3 again.
export PATH="$VIRTUAL_ENV/bin:$PATH:/usr/sbin:/sbin" PYO3_PYTHON="$VIRTUAL_ENV/bin/python"
