# `make up` runs a cluster, `make test` the tests; `.ci/run` has all that CI runs.
# PYTHON=/path/to/python3.13 chooses the interpreter; DIR=folder chooses where `make up` keeps its data.

VENV := .venv
BIN := $(VENV)/bin
# For two cores. Tests wait for timers, elections and repairs much of their time.
WORKERS ?= 3
PYTEST = PYTHONHASHSEED=0 $(BIN)/python -m pytest --durations=10 $(ARGS)
# What `make test-full` runs; all parts by default. tests/parts.py assigns the tests to the parts.
PARTS ?=
MINUTES ?= 60
INSTALLED := $(VENV)/installed
TOOLS := $(VENV)/installed-tools
DIR ?= ./data
# Every role is a Python that starts: a third quicker when its modules are compiled once and not each time.
export PYTHONDONTWRITEBYTECODE :=
ARGS ?=

SHELL := bash
# pip's output as one line, with the names of the packages.
SHORTENED := awk '/^Collecting/ { sub(/[<>=~!;].*/, "", $$2); printf " %s", $$2; fflush() } END { print "" }'

.DEFAULT_GOAL := help
.PHONY: help setup up down lint types test test-quick test-slow test-guarantees test-full soak versions compatibility bench bench-tests deb site pictures release clean

help:
	@echo 'make up         a cluster under $(DIR), in the foreground until Ctrl-C'
	@echo 'make test       lint, types, and the quick tests'
	@echo 'make test-slow  the slower tests without real processes'
	@echo 'make test-guarantees  a test on real processes for each guarantee; boto3, the AWS CLI and rclone'
	@echo 'make test-full  all other checks, from where it stopped; PARTS=... chooses among those of tests/parts.py'
	@echo 'make soak MINUTES=60  searches for new faults: fresh seeds, whole sweeps, mutants'
	@echo 'make versions   a cluster on the lowest and on the newest libraries that pyproject.toml allows'
	@echo 'make bench      Trilith beside other stores, then make bench-tests; MINIO=... runs only these rows of the comparison'
	@echo 'make bench-tests  the tests that compare costs and speeds'
	@echo 'make compatibility  writes docs/compatibility.md from the tests of the S3 dialect'
	@echo 'make deb        a Debian package in dist'
	@echo 'make site       the manual as a website, in build/site'
	@echo 'make pictures   takes the pictures of the console in docs/images again'
	@echo 'make release    wheel, source, Debian package, images, chart and site of this commit, in dist/release'
	@echo 'make setup      the environment in $(VENV)'

setup: $(TOOLS)

INSTALL = set -o pipefail; $(BIN)/python -m pip install --disable-pip-version-check -c constraints.txt -e

$(INSTALLED): pyproject.toml constraints.txt
	@$(BIN)/python -c 'import sys, pip; sys.exit(sys.version_info < (3, 13))' 2>/dev/null \
	  || { python=$$(sh .ci/find-python) && "$$python" -m venv --clear $(VENV); }
	@echo 'installing into $(VENV), once:'
	@$(INSTALL) . | $(SHORTENED)
	@touch $@

$(TOOLS): $(INSTALLED)
	@echo 'installing the tools of developers:'
	@$(INSTALL) '.[dev]' | $(SHORTENED)
	@touch $@

up: $(INSTALLED)
	@exec $(BIN)/trilith up "$(DIR)" $(ARGS)

down: $(INSTALLED)
	$(BIN)/trilith down "$(DIR)"

lint: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: setup
	$(BIN)/mypy

test: setup
	@$(MAKE) --no-print-directory --jobs 3 lint types test-quick

# A fixed hash seed gives sets the same order in each run.
test-quick test-slow test-guarantees: test-%: setup
	$(PYTEST) -n $(WORKERS) --part=$*

# Three workers for the tests that wait, and two for those that compute (tests/workers.py).
test-full: WORKERS = 5

# Two runs may start at once, and only one of them may install.
test-full:
	@flock Makefile $(MAKE) --no-print-directory --silent setup
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.full --workers $(WORKERS) --options="$$ARGS" $(PARTS)

# The cores for seeds of the whole product. The rounds of tests take one more.
soak: WORKERS = 1
soak: setup
	@.ci/packages soak
	@exec $(BIN)/python -m tests.soak $(MINUTES) --jobs $(WORKERS) --options="$$ARGS"

versions:
	@$(MAKE) --no-print-directory test-full PARTS=versions

compatibility: setup
	$(BIN)/python -m tests.compatibility

# ARGS selects `trilith chaos bench`, which compares with the limits of the machine or with a running store.
bench: setup
ifeq ($(ARGS),)
	@.ci/packages bench $(if $(findstring --perf,$(MINIO)),perf) >&2
	@PATH="$(CURDIR)/.clients/bin:$$PATH:/usr/sbin" exec $(BIN)/python -P -m chaos minio $(MINIO)
	$(if $(MINIO),,@$(MAKE) --no-print-directory bench-tests)
else
	$(BIN)/python -P -m chaos bench $(ARGS)
endif

# One test at a time, on an idle machine. Each prints its figures.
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
