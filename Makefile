# `make up` runs a cluster, `make test` the tests; `.ci/run` has all that CI runs.
# PYTHON=/path/to/python3.13 chooses the interpreter; DIR=folder chooses where `make up` keeps its data.

VENV := .venv
BIN := $(VENV)/bin
# Most tests wait, for processes and for disks: three at a time keep two cores busy.
SIDE_BY_SIDE := -n 3 --dist loadscope --no-loadscope-reorder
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
.PHONY: help setup up down lint types test compile-tests test-processes versions test-long compatibility test-clients bench deb clean

help:
	@echo 'make up         a cluster under $(DIR), in the foreground until Ctrl-C'
	@echo 'make test       lint, types, and the quick tests'
	@echo 'make test-processes  the tests of real processes, of every crash, and the quick ones of real clients'
	@echo 'make versions   a cluster on the lowest and on the newest libraries that pyproject.toml allows'
	@echo 'make test-long  the tests that take minutes each'
	@echo 'make test-clients  clients that people use, a browser among them (chromium, chromedriver)'
	@echo 'make bench      figures of a cluster on this machine, beside the limits of the machine'
	@echo 'make compatibility  writes docs/compatibility.md from the tests of the S3 dialect'
	@echo 'make deb        a Debian package in dist'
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
	@$(MAKE) --no-print-directory --jobs 2 lint types compile-tests
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) -m 'not long and not probe and not exhaustive and not clients' $(ARGS)

# Each worker would compile all tests itself, at the same time as the others: pytest adds messages to their assertions.
compile-tests: setup
	@$(BIN)/python -m pytest --collect-only -qq >/dev/null

test-processes: setup
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) --hypothesis-profile thorough \
	  -m 'not long and (probe or exhaustive or hypothesis or quick)' $(ARGS)

versions: setup
	$(BIN)/python .ci/versions.py

test-long: setup
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) -m long $(ARGS)

test-clients: setup
	@sh tests/clients/install.sh
	$(BIN)/python -m pytest -m clients $(ARGS)

compatibility: setup
	$(BIN)/python -m tests.compatibility

bench: setup
	$(BIN)/python -P -m chaos bench $(ARGS)

deb: setup
	.ci/deb/build $(BIN)/python dist

clean:
	rm -rf $(VENV) .clients build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
