# Two commands matter: `make run` starts a node, `make test` checks the project.
# Needed: make and Python 3.15 with its venv module; the rest is installed into .venv.

PYTHON ?= python3
VENV ?= .venv
BIN := $(VENV)/bin
# Without the pins (`make run PINS=`), pip installs the newest releases that have a wheel for this machine.
PINS ?= constraints.txt
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --prefer-binary \
	$(addprefix --constraint=,$(PINS))
ARGS ?=
REV ?=
SEEDS ?= 1000
TARGET ?=
SECONDS_EACH ?= 60
MINUTES ?= 30
TESTS ?=
SINCE ?=

.PHONY: help run test test-long test-system pins campaign simulate fuzz stalls mutate demo chat demo-sites bench bench-results bench-compare dist docs site picture format clean

help:
	@echo "make run            start a node (ARGS='--tcp-address :4014' passes options)"
	@echo "make test           lint, types, unit tests, and each main feature with real processes"
	@echo "make test-unit      only unit tests; one file takes seconds (TESTS=tests/unit/net/test_tcp.py)"
	@echo "make test-long      all tests in memory: also random cases, simulation, fuzzing, coverage"
	@echo "make test-system    all other tests with real processes: crashes, partitions, browsers"
	@echo "make campaign       run all cases of the tests that otherwise run a sample (hours without TESTS)"
	@echo "make simulate       simulate replica sets under faults (SEEDS=100000 for more)"
	@echo "make fuzz           fuzz every parser (TARGET=archive SECONDS_EACH=3600)"
	@echo "make stalls         search for ways in which visitors can stall or fill a node (MINUTES=30)"
	@echo "make mutate         check that the tests notice small changes of the code (SINCE=HEAD~1)"
	@echo "make demo           a temporary node with a gallery of the examples, and the console"
	@echo "make chat           build the team chat, and run the demo with it (needs npm)"
	@echo "make demo-sites     two linked sites with a board each, and a button that cuts the link"
	@echo "make bench          benchmark against Redis, or a revision: make bench-compare REV=HEAD~1"
	@echo "make dist           build the wheel and the npm package into dist/ (needs npm)"
	@echo "make docs           write the tables of commands, methods and settings into docs/reference"
	@echo "make site           build the manual into build/site (needs npm)"
	@echo "make picture        retake the screenshots in the documents (needs chromium)"
	@echo "make format         format the sources"
	@echo "make pins           update constraints.txt to the newest releases (installs uv)"
	@echo "make clean          remove the files that these commands created (not the data in dbs)"

run: $(VENV)/.run-installed
	$(BIN)/twistd -n --pidfile= nundb $(ARGS)

# Always cache bytecode, so that each test process does not compile the modules again.
unexport PYTHONDONTWRITEBYTECODE
PYTEST := $(BIN)/python -m pytest
# Tests in memory use all cores. Integration tests mostly wait for real processes, and the tests of
# one file share those processes.
ALL_CORES := -n auto --dist worksteal
IN_MEMORY := $(ALL_CORES) tests/unit tests/fuzz tests/simulation
# The files run in alphabetical order. Otherwise those with few tests, which are slow, come last.
# A new worker would begin with the test that has hung.
INTEGRATION := -n 3 --dist loadfile --no-loadscope-reorder --max-worker-restart=0 tests/integration
# Naming the files saves importing all other integration tests.
SMOKE = $(sort $(shell grep -rlF --include='test_*.py' mark.smoke tests/integration))
# Only these unit tests can depend on the user, the path of the checkout or the installed programs.
WITH_FILES = $(sort $(shell grep -rlE --include='test_*.py' 'tmp_path|subprocess' tests/unit))
# CI passes UNIT=coverage to `make test`, so that it runs the unit tests only once.
UNIT := test-unit
# Every part runs even if another one fails, and any failure fails the whole.
PARTS := --no-print-directory --keep-going

# A selection runs in one call of pytest, which fails if the selection is empty.
ONLY_PYTEST := @echo "Running only the selected tests, without lint, types or coverage."

ifneq ($(strip $(TESTS)),)

WITHOUT_SELECTION := lint types types-macos test-smoke test-with-files test-many-cases coverage \
	simulate fuzz stalls
ifneq ($(filter $(WITHOUT_SELECTION),$(MAKECMDGOALS)),)
$(error TESTS works only with test-unit, test, test-long, test-system, campaign and mutate)
endif

# Starting workers would take longer than most files do.
test-unit test test-long test-system: $(VENV)/.test-installed
	$(ONLY_PYTEST)
	$(PYTEST) --quiet $(TESTS) $(ARGS)

else

test-unit: $(VENV)/.test-installed
	$(PYTEST) --quiet $(ALL_CORES) tests/unit -m "not many_cases" $(ARGS)

# The type check uses one core, so the smoke tests run beside it.
test: $(VENV)/.test-installed
ifeq ($(strip $(ARGS)),)
	@status=0; \
	$(MAKE) $(PARTS) --jobs=2 lint types test-smoke || status=1; \
	$(MAKE) $(PARTS) $(UNIT) || status=1; \
	exit $$status
else
	$(ONLY_PYTEST)
	@$(PYTEST) --quiet -n auto --dist loadfile tests/unit $(SMOKE) \
		-m "smoke or not (integration or many_cases)" $(ARGS)
endif

test-long: $(VENV)/.test-installed
ifeq ($(strip $(ARGS)),)
	@$(MAKE) $(PARTS) types-macos coverage test-many-cases
else
	$(ONLY_PYTEST)
	$(PYTEST) --quiet $(IN_MEMORY) $(ARGS)
endif

test-system: $(VENV)/.test-installed
	$(PYTEST) $(INTEGRATION) -m "not smoke" --durations=20 $(ARGS)

endif

.PHONY: lint types types-macos test-smoke test-with-files test-unit coverage test-many-cases

lint: $(VENV)/.test-installed
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache --no-logo

types: $(VENV)/.test-installed
	$(BIN)/mypy --platform linux

types-macos: $(VENV)/.test-installed
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin

test-smoke: $(VENV)/.test-installed
	@$(PYTEST) --quiet $(SMOKE) -m smoke $(ARGS)

test-with-files: $(VENV)/.test-installed
	@$(PYTEST) --quiet $(WITH_FILES) -m "not many_cases" $(ARGS)

# A line that only a random case reaches does not count as covered. The coverage of a selection of
# the tests says nothing, so it is not measured.
coverage: $(VENV)/.test-installed
	$(PYTEST) --quiet $(IN_MEMORY) -m "not many_cases" $(or $(ARGS),--cov)

test-many-cases: $(VENV)/.test-installed
	$(PYTEST) --quiet $(IN_MEMORY) -m many_cases $(ARGS)

campaign: $(VENV)/.test-installed
	NUNTWIST_CAMPAIGN=1 $(PYTEST) -n auto --dist loadfile -o faulthandler_timeout=0 $(TESTS) $(ARGS)

simulate: $(VENV)/.run-installed
	$(BIN)/python -m tests.simulation --seeds $(SEEDS) $(ARGS)

# Fuzzes the targets in TARGET one after the other, or all of them by default; see CONTRIBUTING.md.
fuzz: $(VENV)/.fuzz-installed
	$(BIN)/python -m tests.fuzz run $(TARGET) --seconds $(SECONDS_EACH)

stalls: $(VENV)/.test-installed
	$(BIN)/python -m tests.fuzz.stalls --minutes $(MINUTES) $(ARGS)

# To rewrite assertions, pytest would load late imports itself, without their mutants.
mutate: $(VENV)/.test-installed
	$(PYTEST) --quiet --tb=no --assert=plain -p tests.mutation.plugin $(or $(TESTS),tests/unit) \
		-m "not many_cases" $(addprefix --since=,$(SINCE)) $(ARGS)

demo: $(VENV)/.run-installed
	$(BIN)/python -m examples.gallery.demo

chat: $(VENV)/.run-installed
	cd examples/chat && npm ci --no-audit --no-fund && npm run build
	$(BIN)/python -m examples.gallery.demo chat

demo-sites: $(VENV)/.run-installed
	$(BIN)/python -m examples.sites.demo

bench: $(VENV)/.bench-installed
	$(BIN)/python -m benchmarks $(ARGS)

# This measures all published figures again, which takes over an hour.
bench-results: $(VENV)/.bench-installed
	$(BIN)/python -m benchmarks --out benchmarks/results.md --plot docs/images/delivery.png $(ARGS)

bench-compare: $(VENV)/.bench-installed
	@test -n "$(REV)" || { echo "specify a revision: make bench-compare REV=HEAD~1" >&2; exit 1; }
	$(BIN)/python -m benchmarks compare $(REV) $(ARGS)

# Setuptools would put files of an earlier build into the wheel.
dist: $(VENV)/.run-installed
	rm -rf build dist
	$(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir dist .
	npm pack --silent --pack-destination dist ./nuntwist/web

docs: $(VENV)/.run-installed
	$(BIN)/python docs/generate.py

# TypeDoc needs an older TypeScript than the checks use, so it is installed separately.
site: $(VENV)/.site-installed
	mkdir -p build/typedoc
	cp docs/site/package*.json build/typedoc
	cd build/typedoc && npm ci --silent --no-audit --no-fund
	build/typedoc/node_modules/.bin/typedoc --options docs/site/typedoc.json
	rm build/javascript/README.md
	$(BIN)/sphinx-build --quiet --fresh-env --fail-on-warning --keep-going \
		--conf-dir docs/site --doctree-dir build/doctrees . build/site
	node docs/site/check-search.mjs build/site
	@echo "Open build/site/index.html"

picture: $(VENV)/.test-installed
	NUNTWIST_PICTURES=docs/images $(PYTEST) tests/integration/project -k picture

format: $(VENV)/.test-installed
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	@if test -d node_modules; then npm run --silent format; \
	else echo "to format the JavaScript too, run npm ci first"; fi

# `make pins UPGRADE=` applies a change of pyproject.toml without upgrading the other pins.
UPGRADE ?= --upgrade
pins: $(VENV)/.python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check uv
	$(BIN)/uv pip compile --quiet --universal --python-version 3.15 --all-extras $(UPGRADE) \
		--no-annotate --custom-compile-command "make pins" --output-file constraints.txt pyproject.toml

clean:
	rm -rf $(VENV) .venv-programs* node_modules build dist *.egg-info .coverage .coverage.* htmlcov
	rm -rf .mypy_cache .ruff_cache .pytest_cache .hypothesis benchmarks/out
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# The project is installed in editable mode (-e), so it is reinstalled only after a change of
# pyproject.toml or the pins. The stamp files record what is installed.
$(VENV)/.python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15) and "Python 3.15 is needed: make PYTHON=python3.15 ...")'
	$(PYTHON) -m venv $(VENV)
	touch $@

$(VENV)/.run-installed: $(VENV)/.python pyproject.toml $(PINS)
	$(INSTALL) -e .
	touch $@

# With --no-compile, a module is compiled only when it is first imported, which saves time.
$(VENV)/.test-installed: $(VENV)/.python pyproject.toml $(PINS)
	$(INSTALL) --no-compile -e '.[dev,accounts,s3,nats,postgres]'
	touch $@ $(VENV)/.run-installed

# Atheris is not available for every Python. The fuzzer then runs without it, and reports that.
$(VENV)/.fuzz-installed: $(VENV)/.test-installed
	@$(INSTALL) -e '.[fuzz]' \
	|| echo "atheris cannot be installed for this Python" >&2
	touch $@

# The benchmarks start accounts, engines and S3 servers with the helpers of the tests.
$(VENV)/.bench-installed: $(VENV)/.test-installed
	$(INSTALL) -e '.[bench]'
	touch $@

$(VENV)/.site-installed: $(VENV)/.python pyproject.toml $(PINS)
	$(INSTALL) -e '.[site]'
	touch $@ $(VENV)/.run-installed
