# Activates .venv, from the root of the repository.
# shellcheck shell=bash

export VIRTUAL_ENV="$PWD/.venv"
# With another Python, cargo would build PyO3 again.
export PATH="$VIRTUAL_ENV/bin:$PATH:/usr/sbin:/sbin" PYO3_PYTHON="$VIRTUAL_ENV/bin/python"
# aws-lc then takes its random seed from the kernel. Its own collector costs each process 30 ms, and
# the tests start thousands. `scripts/package` and the benchmarks remove this setting.
export AWS_LC_SYS_NO_JITTER_ENTROPY=1
