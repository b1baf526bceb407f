# `make up` runs a cluster, and `make test` runs the tests. `.ci/run` runs everything that CI runs.
# PYTHON=/path/to/python3.15 chooses the interpreter; DIR=folder chooses where `make up` keeps its data.

VENV := .venv
BIN := $(VENV)/bin
# The number of test workers. Three suit two cores, because tests often wait for timers, elections and repairs.
WORKERS ?= 3
PYTEST = PYTHONHASHSEED=0 $(BIN)/python -m pytest --durations=10 $(ARGS)
# The parts that `make test-full` runs; all by default. tests/parts.py assigns the tests to the parts.
PARTS ?=
MINUTES ?= 60
INSTALLED := $(VENV)/installed
TOOLS := $(VENV)/installed-tools
DIR ?= ./data
# Allow .pyc files. Every node is a new Python process, which starts a third faster if its modules are precompiled.
export PYTHONDONTWRITEBYTECODE :=
ARGS ?=

SHELL := bash
# A filter that shortens pip's output to one line with the names of the packages.
SHORTENED := awk '/^Collecting/ { sub(/[<>=~!;].*/, "", $$2); printf " %s", $$2; fflush() } END { print "" }'

.DEFAULT_GOAL := help
.PHONY: help setup up down chaos lint types test test-quick test-slow test-guarantees test-full soak versions reference bench bench-transfers bench-hard-drives bench-tests deb site pictures release clean

help:
	@echo 'make up         run a cluster under $(DIR), in the foreground until Ctrl-C'
	@echo 'make chaos      kill the nodes of a temporary cluster under load for a minute, and check that no write is lost'
	@echo 'make test       run the linters, the type checker and the quick tests'
	@echo 'make test-slow  run the slower tests that need no real processes'
	@echo 'make test-guarantees  test each guarantee on real processes, and test boto3, the AWS CLI and rclone'
	@echo 'make test-full  run all other checks, resuming an interrupted run; PARTS=... selects parts from tests/parts.py'
	@echo 'make soak MINUTES=60  search for new bugs with new random seeds, full sweeps and mutants'
	@echo 'make versions   test a cluster with the oldest and the newest library versions that pyproject.toml allows'
	@echo 'make bench      compare Trilith with other stores, then run the next two targets; MINIO=... runs only these rows of the comparison'
	@echo 'make bench-transfers  compare trilith sync with mc and rclone; ARGS=... selects files'
	@echo 'make bench-hard-drives  compare Trilith with MinIO on emulated hard drives; ARGS=... selects rows'
	@echo 'make bench-tests  run the tests that measure cost and speed'
	@echo 'make reference  generate the pages in docs/reference from the code'
	@echo 'make deb        build a Debian package in dist'
	@echo 'make site       build the manual as a website, in build/site'
	@echo 'make pictures   regenerate the screenshots of the console in docs/images'
	@echo 'make release    build the wheel, source archive, Debian package, images, chart and site of this commit, in dist/release'
	@echo 'make setup      create the development environment in $(VENV)'

setup: $(TOOLS)

INSTALL = set -o pipefail; $(BIN)/python -m pip install --disable-pip-version-check -c constraints.txt -e

$(INSTALLED): pyproject.toml constraints.txt cluster/role_path.py
	@$(BIN)/python -c 'import sys, pip; sys.exit(sys.version_info < (3, 15))' 2>/dev/null \
	  || { python=$$(sh .ci/find-python) && "$$python" -m venv --clear $(VENV); }
	@echo 'installing into $(VENV), once:'
	@$(INSTALL) . | $(SHORTENED)
	@touch $@

$(TOOLS): $(INSTALLED)
	@echo 'installing the development tools:'
	@$(INSTALL) '.[dev]' | $(SHORTENED)
	@touch $@

up: $(INSTALLED)
	@exec $(BIN)/trilith up "$(DIR)" $(ARGS)

down: $(INSTALLED)
	$(BIN)/trilith down "$(DIR)"

chaos: $(INSTALLED)
	@exec $(BIN)/trilith chaos demo $(ARGS)

lint: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	@.ci/packages lint
	$(BIN)/python -m tests.clients.console.lint

types: setup
	$(BIN)/mypy

test: setup
	@$(MAKE) --no-print-directory --jobs 3 lint types test-quick

# A fixed hash seed gives sets the same order in each run.
test-quick test-slow test-guarantees: test-%: setup
	$(PYTEST) -n $(WORKERS) --part=$*

# Three workers run the tests that mostly wait, and two run the CPU-bound tests (tests/workers.py).
test-full: WORKERS = 5

# The lock prevents two concurrent runs from installing at the same time.
test-full:
	@flock Makefile $(MAKE) --no-print-directory --silent setup
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.full --workers $(WORKERS) --options="$$ARGS" $(PARTS)

# The number of cores that simulate the entire product with new seeds. The repeated test runs use one more core.
soak: WORKERS = 1
soak: setup
	@.ci/packages soak
	@exec $(BIN)/python -m tests.soak $(MINUTES) --jobs $(WORKERS) --options="$$ARGS"

versions:
	@$(MAKE) --no-print-directory test-full PARTS=versions

reference: setup
	$(BIN)/python -m tests.reference

MEASURE = PATH="$(CURDIR)/.clients/bin:$$PATH:/usr/sbin" exec $(BIN)/python -P -m chaos measure

# With ARGS, this runs `trilith chaos measure bench`, which compares Trilith with the machine's limits or with a running store.
bench: setup
ifeq ($(ARGS),)
	@.ci/packages bench $(if $(findstring --perf,$(MINIO)),perf) >&2
	@$(MEASURE) minio $(MINIO)
	$(if $(MINIO),,@$(MAKE) --no-print-directory bench-transfers bench-hard-drives bench-tests)
else
	$(BIN)/python -P -m chaos measure bench $(ARGS)
endif

bench-transfers: setup
	@.ci/packages transfers >&2
	@$(MEASURE) transfers $(ARGS)

bench-hard-drives: setup
	@.ci/packages hard-drives >&2
	@$(MEASURE) hard-drives $(ARGS)
	$(if $(ARGS),,@$(MEASURE) hard-drive-upkeep)

# Runs one test at a time, and needs an idle machine. Each test prints its measurements.
bench-tests: setup
	@.ci/packages cluster clients
	$(PYTEST) -rP --part=bench

deb: setup
	.ci/deb/build $(BIN)/python dist

site: setup
	$(BIN)/python .ci/site/build.py build/site

pictures: setup
	TRILITH_PICTURES=$(CURDIR)/docs/images $(BIN)/python -m pytest tests/clients/console/test_console.py -k pictures --no-skips

release: setup
	.ci/release dist/release

clean:
	rm -rf $(VENV) .python .clients build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
