# Each target installs what it needs. A new machine needs only Rust, a C compiler and Python.
.PHONY: help demo check advisories test test-upgrade test-from-2.0 test-from-b9b70ff test-etcd test-portable test-long test-slow site sim torture soak bench bench-state bench-transfers bench-gateway bench-events bench-export bench-jobs bench-sleeping-jobs test-jobs compare compare-etcd compare-locks compare-revisions compare-history clean

help:
	@echo 'make demo                       start three replicas, kill one, show that the counter continues'
	@echo 'make check                      format, lints, types and the quick tests'
	@echo 'make advisories                 look for known vulnerabilities of the dependencies; needs github.com'
	@echo 'make test                       all checks and tests; as root on Debian it installs their programs'
	@echo 'make test-long                  the slow tests below, make sim and make torture'
	@echo 'make test-slow                  long tests under faults, a state of 1 GiB, a new class; the simulation finds planted bugs'
	@echo 'make test-upgrade               mix this release and a next one under load'
	@echo 'make test-from-2.0              move a cluster under load from release 2.0 to this checkout and back'
	@echo 'make test-from-b9b70ff          move a data folder from before release 2.0 to this checkout'
	@echo 'make test-jobs                  10,000 jobs while workers and leaders fail, as root'
	@echo 'make test-etcd                  compare with etcd; run Kubernetes, Patroni and the suites of its clients'
	@echo 'make test-portable              the tests without the facilities that only Linux has'
	@echo 'make site                       test the examples of the pages, and build the site into target/site'
	@echo 'make sim                        10,000 simulated clusters of each kind (SIM_SEEDS=n sets the number)'
	@echo 'make torture                    real replicas under every fault, as root, an hour'
	@echo 'make soak                       an hour of mixed load with a kill each minute: nothing is lost, nothing grows'
	@echo 'make bench                      calls per second and latency of three replicas, and the disk'
	@echo 'make bench-state                memory, pauses and restarts with up to a million objects'
	@echo 'make bench-transfers            transfers per second, beside PostgreSQL; 5 minutes'
	@echo 'make bench-gateway              requests per second over HTTP, beside etcd 3.5; needs wrk'
	@echo 'make bench-events               events per second for 1,000 readers, beside watches'
	@echo 'make bench-export               memory of an export of 100,000 and 1,000,000 objects under load'
	@echo 'make bench-jobs                 jobs per second, processor time and takeover, beside DBOS'
	@echo 'make bench-sleeping-jobs        memory and speed with 100,000 and 1,000,000 sleeping jobs'
	@echo 'make compare [BASE=REV]         tables and plots beside etcd, Valkey and another revision; as root, 15 minutes'
	@echo 'make compare-etcd               one client of etcd on ConCoord and on etcd 3.5, on disk; 3 minutes'
	@echo 'make compare-locks              many clients of one lock, on ConCoord, etcd and ZooKeeper'
	@echo 'make compare-revisions BASE=REV fail if any of ten loads is slower than on another revision'
	@echo 'make compare-history            with and without the history, in alternating rounds'
	@echo 'make clean                      delete the build and the virtual environment'

demo:
	@scripts/demo

check:
	@scripts/test --quick

advisories:
	@scripts/venv tests.txt
	@.venv/bin/cargo-deny check advisories

test:
	@scripts/test

test-upgrade:
	@scripts/test-upgrade

test-from-2.0:
	@scripts/test-from-2.0
	@scripts/test-from-2.0 faults

test-from-b9b70ff:
	@scripts/test-from-b9b70ff

test-long: test-slow test-upgrade test-from-2.0 test-from-b9b70ff test-portable test-jobs test-etcd sim torture

test-slow:
	@scripts/packages
	@scripts/test wheel
	@.venv/bin/pytest -m long -s
	@cargo test --workspace --test it -- --ignored beyond_one_gibibyte
	@scripts/planted

test-jobs:
	@scripts/packages
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/jobs_under_faults.py $(OPTIONS)

test-etcd:
	@scripts/test-etcd $(OPTIONS)

test-portable:
	@scripts/test-portable

site:
	@scripts/test wheel
	@.venv/bin/pytest -m pages
	@scripts/site

sim:
	@SIM_SEEDS=$${SIM_SEEDS:-10000} cargo test --profile sim -p concoord-core --test it -- --nocapture

torture:
	@scripts/packages
	@scripts/torture
	@scripts/torture --durable

soak:
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/soak.py $(OPTIONS)

bench-state:
	@scripts/venv tests.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_state.py $(STATES)

bench-transfers:
	@scripts/packages
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_transfers.py $(OPTIONS)

bench-gateway:
	@scripts/etcd-programs
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_gateway.py $(OPTIONS)

bench-events:
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_events.py $(OPTIONS)

bench-export:
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_export.py --program .venv/bin/concoord $(OPTIONS)

bench-jobs:
	@scripts/packages
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_jobs.py dbos $(OPTIONS)

bench-sleeping-jobs:
	@scripts/venv build.txt
	@.venv/bin/maturin develop --release
	@.venv/bin/python scripts/bench_jobs.py sleeping $(OPTIONS)

bench:
	@scripts/bench

compare:
	@scripts/venv compare.txt
	@.venv/bin/python scripts/compare.py $(if $(BASE),--base $(BASE)) $(OPTIONS)

compare-etcd:
	@benches/compare/run etcd $(OPTIONS)

compare-locks:
	@benches/compare/run locks

compare-revisions:
	@python3 scripts/revisions.py $(BASE) $(OPTIONS)

compare-history:
	@python3 scripts/revisions.py --history

clean:
	rm -rf target .venv
