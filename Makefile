# Each target installs what it needs. A new machine needs only Rust, a C compiler and Python.
.PHONY: help demo check test test-long test-released soak bench site advisories clean

# Only the command line sets these, not the environment.
NAME =
ONLY =

help:
	@echo 'make demo           start three replicas, kill one, show that the counter continues'
	@echo 'make check          lints, types and the quick tests without a cluster; Rust only if it has changed'
	@echo 'make test           the checks and tests of each change; as root on Debian it installs their programs'
	@echo 'make test-long      all other tests, for hours; ONLY=etcd selects steps of scripts/test'
	@echo 'make test-released  part of test-long: replicas, clients and data of earlier releases, with this build'
	@echo 'make soak           an hour of mixed load with a kill each minute: nothing is lost, nothing grows'
	@echo 'make bench          speed of three replicas; NAME=jobs runs another benchmark, NAME=--list shows all'
	@echo 'make site           test the examples of the pages, and build the site into target/site'
	@echo 'make advisories     look for known vulnerabilities of the dependencies; needs github.com'
	@echo 'make clean          delete the build and the virtual environment'

demo:
	@scripts/demo

check:
	@scripts/test --quick

test:
	@scripts/test

test-long:
	@scripts/test --long $(ONLY)

test-released:
	@scripts/test --long released

soak:
	@tests/long/optimized soak $(OPTIONS)

bench:
	@benches/run $(NAME) $(OPTIONS)

site:
	@scripts/setup test long
	@scripts/test build
	@.venv/bin/pytest -m pages
	@.venv/bin/pytest -m pages tests/long/test_recipes.py
	@scripts/site

advisories:
	@scripts/setup test
	@.venv/bin/cargo-deny check advisories

clean:
	rm -rf target .venv
