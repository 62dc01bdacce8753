# Every target runs in the project's own virtual environment; `make setup` makes it.
# The system's Python comes first if it is suitable. The package uses it, and distributions build it
# with optimisations that pyenv leaves out.
IS_SUITABLE := -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null
PYTHON ?= $(shell /usr/bin/python3 $(IS_SUITABLE) && echo /usr/bin/python3 || echo python3)
VENV   ?= .venv
BIN    := $(VENV)/bin
PROTOS := $(sort $(wildcard proto/swarmd/api/pb/*.proto))

.PHONY: help setup lock up down cluster cluster-down check test test-extended test-all test-fast test-debian check-lowest check-newest nightly nightly-simulations nightly-labs nightly-suites deb proto docs man ui screenshots bench clean
.DEFAULT_GOAL := help

help: ## List the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 16

PIP    := $(BIN)/python -m pip --disable-pip-version-check install -q

# A copy of the lock that is installed. Packages that it no longer names go with the environment.
$(VENV)/.locked: requirements/dev.txt
	cmp -s $< $@ || { $(PYTHON) -m venv --clear $(VENV) && $(PIP) --require-hashes -r $<; }
	cp $< $@

$(VENV)/.ready: $(VENV)/.locked pyproject.toml
	$(PIP) --no-index --no-deps --no-build-isolation -e .
	touch $@

setup: $(VENV)/.ready ## Make the virtual environment with exactly what the lock names

COMPILE := $(BIN)/uv pip compile -q --no-config --universal --python-version 3.11 --generate-hashes \
           --custom-compile-command 'make lock' $(if $(UPGRADE),--upgrade) pyproject.toml

lock: setup ## Bring the lock in line with pyproject.toml; UPGRADE=1 takes the newest of everything
	$(COMPILE) --extra dev -o requirements/dev.txt
	$(COMPILE) --extra build -c requirements/dev.txt -o requirements/runtime.txt

RUN    := .run
SOCKET := unix://$(RUN)/swarmd.sock
CTL    := $(BIN)/swarmctl -H $(SOCKET)
PORT   ?= 2377

ANSWERS := $(CTL) info >/dev/null 2>&1
START    = nohup $(BIN)/swarmd --state-dir $(RUN)/state --run-dir $(RUN) --pidfile $(RUN)/swarmd.pid \
             >>$(RUN)/swarmd.log 2>&1 </dev/null & \
           n=0; until $(ANSWERS); do n=$$((n+1)); \
             if [ $$n -gt 100 ]; then echo "swarmd did not start:"; tail -20 $(RUN)/swarmd.log; exit 1; fi; sleep 0.1; done

up: setup ## Start a daemon with its state in .run/, initialise a swarm, show it
	@mkdir -p $(RUN)
	@if $(ANSWERS); then echo "swarmd runs already"; else $(START); fi
	@$(CTL) node ls >/dev/null 2>&1 || $(CTL) init --advertise-addr 127.0.0.1:$(PORT) --listen-addr 127.0.0.1:$(PORT) >/dev/null
	@$(CTL) node ls
	@echo
	@$(CTL) join-token worker
	@echo "To reach this daemon with swarmctl or docker, and to open its web UI:"
	@echo
	@echo "    export DOCKER_HOST='unix://$(abspath $(RUN))/swarmd.sock' PATH='$(abspath $(BIN))':\"\$$PATH\""
	@echo "    swarmctl ui --allow-changes"

down: ## End the daemon of `make up`; CLEAN=1 also removes its containers, networks and state
	@if [ -n "$(CLEAN)" ] && [ -d $(RUN)/state/swarm ]; then \
	  $(ANSWERS) || { $(START); }; $(CTL) leave --force || true; fi
	@pid=$$(cat $(RUN)/swarmd.pid 2>/dev/null); \
	if tr '\0' ' ' 2>/dev/null <"/proc/$$pid/cmdline" | grep -qF -- "--pidfile $(RUN)/swarmd.pid" \
	  && kill $$pid 2>/dev/null; then \
	  while kill -0 $$pid 2>/dev/null; do sleep 0.1; done; echo "swarmd ended"; \
	else echo "swarmd does not run"; fi
	@if [ -n "$(CLEAN)" ] && [ -d $(RUN) ]; then \
	  find $(RUN) -mindepth 1 -maxdepth 1 ! -name cluster ! -name debian -exec rm -rf {} +; \
	elif [ -d $(RUN)/net ]; then echo "Its containers and network service go on; make down CLEAN=1 removes them."; fi

cluster: setup ## Three managers and two workers below .run/cluster/; as root with dockerd, with an example
	@scripts/cluster.sh $(BIN) up

cluster-down: ## End the daemons of `make cluster`; CLEAN=1 also forgets their state
	@CLEAN=$(CLEAN) scripts/cluster.sh $(BIN) down

check: setup docs ## Format, lint, types, import contracts, wire facts, generated code fresh, tidy, links
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	shellcheck $$(find swarmd -name '*.sh')
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python tests/wire/facts/check_wire.py proto --strict
	$(BIN)/pytest -q -n auto tests/tidy

# More than there are processors, since tests with real engines mostly wait.
WORKERS ?= $(shell expr $$(nproc) + 2)
# A module stays with one worker, so a shared swarm starts once. tests/conftest.py sets the order.
PARALLEL = -n $(WORKERS) --dist loadfile --no-loadscope-reorder $(if $(SHUFFLE),--shuffle $(SHUFFLE))

# `make check` runs tests/tidy, so the two stages leave that folder out.
test: SELECTION := -m 'not extended' --ignore tests/tidy
test-extended: SELECTION := -m extended
test test-extended test-all: setup
	$(BIN)/python -m compileall -q swarmd swarmctl
	$(BIN)/pytest -q $(PARALLEL) $(SELECTION)

test: ## Every feature once; says what it skips for lack of root or programs. SHUFFLE=SEED draws the order
test-extended: ## The slow tests that `make test` leaves out
test-all: ## Every test but the nightly ones, in about half an hour

test-fast: setup ## The unit tests, in about a minute; needs neither root nor Docker
	$(BIN)/pytest -q -n auto -m 'not slow and not engine and not netns' tests/unit

.PHONY: test-example
test-example: setup ## The commands of the production set-up, on Debian 13's engine (root; docker-registry, postgresql, traefik)
	$(BIN)/python -m tests.harness.lab.hub
	SWARMD_REQUIRE_ENGINE=1 ALSO=rclone scripts/debian.sh trixie pytest -q -rP tests/nightly/production_example.py

SUITE ?= trixie
# The tests of what depends on the system's Python and OpenSSL, and one swarm with each of its engines.
SYSTEM_TESTS := tests/interop/test_tour.py tests/wire tests/interop/test_daemon_tcp.py tests/cli/test_cli_connect.py \
                tests/unit/base/test_tls.py tests/unit/classic/test_tls.py tests/unit/cluster/ca \
                tests/unit/manager/caserver tests/unit/transport/rpc

test-debian: ## The TLS and wire tests and the tour, with the programs of Debian 13 or of SUITE=sid (root)
	scripts/debian.sh $(SUITE) python -m compileall -q swarmd swarmctl
	SWARMD_REQUIRE_ENGINE=1 scripts/debian.sh $(SUITE) pytest -q $(PARALLEL) $(SYSTEM_TESTS)

# An environment of its own for each, as an installation in the wild may have it.
WITH ?= $(PYTHON)
check-lowest: RESOLUTION := lowest-direct
check-newest: RESOLUTION := highest
check-lowest check-newest: setup
	$(BIN)/uv venv -q --clear --python $(WITH) .run/$@
	$(BIN)/uv pip install -q --python .run/$@ --resolution $(RESOLUTION) -e '.[test]'
	.run/$@/bin/pytest -q -n auto tests/unit

check-lowest: ## Unit tests with the oldest libraries that pyproject.toml allows
check-newest: ## Unit tests with the newest libraries; WITH=python3.13 takes another Python

HISTORIES ?= 100
KILLS     ?= 200
SEED      ?= $(shell date +%Y%m%d)

.PHONY: chaos
chaos: setup ## Random faults and commands on three Debian 13 hosts; CHAOS=--help lists the options (root)
	$(BIN)/python -m tests.chaos $(CHAOS)

nightly: nightly-simulations nightly-labs nightly-suites ## Long tests: other draws, 12000 simulated Raft groups; histories and kills of real ones, pauses, partitions; all tests on newer Debians (root, dockerd, podman, qemu, mmdebstrap)

# Arguments for the simulator in NIGHTLY, as "--start 50000".
nightly-simulations: setup
	$(BIN)/pytest -q -n auto --hypothesis-profile=nightly tests/property tests/unit
	nice $(BIN)/python -m tests.sim.nightly $(NIGHTLY)
	nice $(BIN)/python -m tests.harness.services.datachaos $(SEED) 1000
	$(BIN)/python -m tests.harness.faults.histories --runs $(HISTORIES) --seed $(SEED)
	$(BIN)/python -m tests.harness.faults.histories --runs 10 --seed $(SEED) --managers 5
	$(BIN)/python -m tests.harness.faults.histories --runs 3 --seed $(SEED) --managers 2 --engines 1 --seconds 60
	$(BIN)/python -m tests.harness.faults.kills --kills $(KILLS) --seed $(SEED)

nightly-labs: setup
	SWARMD_REQUIRE_ENGINE=1 $(BIN)/pytest -q -rP tests/nightly/nightly_*.py

nightly-suites:
	$(MAKE) test-debian SUITE=sid
	SWARMD_REQUIRE_ENGINE=1 scripts/debian.sh trixie make test-all
	$(MAKE) test-example
	SWARMD_REQUIRE_ENGINE=1 scripts/debian.sh sid make test-all

deb: ## Build the Debian package for this machine's release, into dist/ (debhelper, python3-venv)
	scripts/deb.sh

docs: setup ## Build the documentation into a site with search, build/site, and check its links
	rm -rf build/docs && mkdir -p build/docs
	git ls-files -z '*.md' '*.proto' '*.py' docs examples swarmd/daemon | xargs -0 cp --parents -t build/docs
	$(BIN)/mkdocs build

man: setup ## Write the manual pages from the programs' help
	$(BIN)/python scripts/manpages.py docs/man </dev/null

screenshots: setup ## Write the pictures of the web UI into the guide (root, chromium)
	PYTHONPATH=. $(BIN)/python scripts/screenshots.py docs/guide/images

ui: ## Build the web UI from its TypeScript (node, npm)
	cd swarmd/ui && npm ci --silent && node_modules/.bin/tsc
	cd swarmd/ui && node_modules/.bin/esbuild src/page.ts src/page.css --bundle --format=esm --target=es2022 --outdir=static --log-level=warning
	cd swarmd/ui && sha256sum src/*.ts src/*.css static/page.* > built.sha256

bench: setup ## Measure a small swarm, then one and three managers, against Docker Engine (root, dockerd, about 50 minutes)
	$(BIN)/python -m compileall -q swarmd
	$(BIN)/python -m bench.everyday
	$(BIN)/python -m bench.manager
	$(BIN)/python -m bench.services
	$(BIN)/python -m bench.quorum
	$(BIN)/python -m bench.stalls
	$(BIN)/python -m bench.exec
	$(BIN)/python -m bench.volumes
	$(BIN)/python -m bench.access

proto: setup ## Generate swarmd/api and swarmd/transport/rpc/stubs.py from proto/
	$(BIN)/python -m grpc_tools.protoc -Iproto --python_out=. --pyi_out=. $(PROTOS)
	$(BIN)/python proto/exports.py > swarmd/api/__init__.py
	$(BIN)/ruff check -q --fix swarmd/api/__init__.py
	$(BIN)/ruff format -q swarmd/api/__init__.py
	$(BIN)/python proto/stubs.py > swarmd/transport/rpc/stubs.py

clean: ## Remove what the targets made
	rm -rf $(VENV) .run build dist *.egg-info swarmd/ui/node_modules
