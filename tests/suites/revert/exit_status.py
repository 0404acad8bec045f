"""Checks the exit status of `ringbolt-admin revert` over random histories and flags.

usage: exit_status.py ADMIN ETCDCTL URL DIRECTORY SEED ROUNDS

Each round writes a random history to a real server, and saves a snapshot or a backup on the way.
It then runs one random command three times: as a dry run, with --apply, and with --apply again.
A model, written from the manual, predicts the keys, the exit status and the counts of kept keys.
"""

import base64
import json
import random
import re
import subprocess
import sys
import urllib.request
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

ADMIN, ETCDCTL, URL, DIRECTORY, SEED, ROUNDS = sys.argv[1:]
NAMES = ["a/1", "a/2", "a/3", "b/1", "b/2", "c"]
OUTCOMES = ["success", "kept", "quiet", "time", "except", "no key", "named key", "not restored"]
# All calls share it, because each new opener loads the system's certificates.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# The value and the lease of each key.
State = dict[str, tuple[str, int]]


def call(path: str, **request: object) -> dict:
    """Sends a request to the server's JSON gateway."""
    with OPENER.open(f"{URL}/v3/{path}", json.dumps(request).encode(), timeout=60) as response:
        return json.load(response)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def run(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [program, *arguments, f"--endpoints={URL}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


class History:
    """Writes below one prefix, and remembers the state at each revision."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.lease = int(call("lease/grant", TTL=3600)["ID"])
        self.now: State = {}
        self.states: dict[int, State] = {}
        # The revision at which each key was last created.
        self.created: dict[str, int] = {}
        self.record(call("kv/put", key=encode("start")))

    def record(self, response: dict) -> None:
        self.revision = int(response["header"]["revision"])
        self.states[self.revision] = dict(self.now)

    def put(self, key: str, value: str, lease: int) -> None:
        is_new = key not in self.now
        self.now[key] = (value, lease)
        self.record(call("kv/put", key=encode(key), value=encode(value), lease=str(lease)))
        if is_new:
            self.created[key] = self.revision

    def write(self, rng: random.Random, count: int) -> None:
        for _ in range(count):
            key, choice = self.root + rng.choice(NAMES), rng.random()
            if choice < 0.6:
                self.put(key, rng.choice("xy"), self.lease if choice < 0.1 else 0)
            elif choice < 0.85:
                self.now.pop(key, None)
                self.record(call("kv/deleterange", key=encode(key)))
            elif choice < 0.95:
                start, end = self.root + "a/", self.root + "a0"
                self.now = {key: it for key, it in self.now.items() if not start <= key < end}
                self.record(call("kv/deleterange", key=encode(start), range_end=encode(end)))
            else:
                self.now = {key: it for key, it in self.now.items() if not it[1]}
                self.record(call("lease/revoke", ID=str(self.lease)))
                self.lease = int(call("lease/grant", TTL=3600)["ID"])

    def read(self) -> tuple[int, State]:
        """The revision and the keys that the server has."""
        response = call("kv/range", key=encode(self.root), range_end=encode(self.root + "~"))
        state = {}
        for kv in response.get("kvs", []):
            key, value = (base64.b64decode(kv[name]).decode() for name in ("key", "value"))
            state[key] = (value, int(kv.get("lease", 0)))
        return int(response["header"]["revision"]), state

    def deletions(self) -> list[tuple[int, str, tuple[str, int]]]:
        """The revision, the key and the last version of each deletion."""
        return [
            (revision, key, version)
            for revision, state in self.states.items()
            for key, version in self.states.get(revision - 1, {}).items()
            if key not in state
        ]


@dataclass
class Command:
    """A revert to the revision `target`."""

    target: int
    source: list[str]
    # A snapshot without a revision, for which the command searches first.
    searches: bool = False
    # A time after the end of the backups.
    is_late: bool = False
    keys: list[str] = field(default_factory=list)
    prefixes: list[str] = field(default_factory=list)
    exceptions: list[str] = field(default_factory=list)
    switches: list[str] = field(default_factory=list)

    def words(self) -> list[str]:
        flags = {"key": self.keys, "prefix": self.prefixes, "except": self.exceptions}
        scope = [f"--{flag}={value}" for flag, values in flags.items() for value in values]
        return ["revert", *scope, *self.source, *self.switches]

    def names(self, key: str) -> bool:
        return key in self.keys or key.startswith(tuple(self.prefixes))

    def selects(self, key: str) -> bool:
        return self.names(key) and not any(covers(it, key) for it in self.exceptions)


def covers(exception: str, key: str) -> bool:
    return key.startswith(exception) if exception.endswith("/") else key == exception


def make_source(rng: random.Random, history: History, path: Path) -> Command:
    """Writes the history, and chooses the state to go back to."""
    history.write(rng, rng.randint(3, 12))
    kind = rng.choice(["history"] * 3 + ["snapshot", "search", "search", "time"])
    revision = history.revision
    if kind in ("snapshot", "search"):
        run(ETCDCTL, "snapshot", "save", str(path)).check_returncode()
    if kind == "time":
        run(ADMIN, "backup", "run", "--once", f"--to={path}").check_returncode()
        time = datetime.now(UTC).isoformat()
        history.write(rng, rng.choice([0, 3]))
        return Command(revision, [f"--from={path}", f"--to-time={time}"], is_late=True)
    history.write(rng, rng.randint(0, 6))
    if kind == "search":
        return Command(revision, [f"--from={path}"], searches=True)
    revision = rng.choice([it for it in history.states if it <= revision])
    source = [f"--from={path}"] if kind == "snapshot" else []
    return Command(revision, [*source, f"--to-revision={revision}"])


def choose_flags(rng: random.Random, command: Command, root: str) -> None:
    command.keys = [root + it for it in rng.sample(NAMES, rng.choice([0, 0, 1, 2]))]
    if not command.keys or rng.random() < 0.3:
        command.prefixes = [root + rng.choice(["", "", "a/"])]
    if rng.random() < 0.2:
        command.exceptions = [root + rng.choice(["a", "a/", "a/1", "b/", "c"])]
    chances = {"--overwrite": 0.4, "--delete-new": 0.4, "--skip-leased": 0.2, "--force": 0.2}
    command.switches = [flag for flag, chance in chances.items() if rng.random() < chance]
    if "--skip-leased" not in command.switches and rng.random() < 0.3:
        command.switches.append("--include-leased")


def refusal(command: Command, history: History) -> str | None:
    """Why the command may write nothing."""
    keys = {*history.states[command.target], *history.now}
    if command.is_late and history.revision > command.target:
        return "time"
    # Keys that have come and gone since the target may be the work of an earlier --delete-new.
    is_repeated = "--delete-new" in command.switches and any(
        revision > command.target and command.selects(key)
        for revision, key, _ in history.deletions()
    )
    ranges = [[key for key in keys if key.startswith(it)] for it in command.prefixes]
    ranges += [keys & {it} for it in command.keys if not it.startswith(tuple(command.prefixes))]
    if not any(map(command.selects, keys)) and not all(ranges) and not is_repeated:
        return "no key"
    for exception in command.exceptions:
        if not any(command.names(key) and covers(exception, key) for key in keys):
            return "except"
    return None


def predict(command: Command, history: History) -> tuple[str, State, Counter[str]]:
    """The outcome of --apply, the keys afterwards, and the kept keys by the flag to name."""
    target, after, kept = history.states[command.target], dict(history.now), Counter[str]()
    if reason := refusal(command, history):
        return reason, after, kept
    for key in filter(command.selects, {*target, *history.now}):
        old, new = target.get(key), history.now.get(key)
        flag = "--delete-new" if old is None else "--overwrite" if new else None
        if old == new:
            continue
        is_leased = any(it and it[1] for it in (old, new))
        if is_leased and "--skip-leased" in command.switches:
            kept["--skip-leased"] += 1
        elif flag and flag not in command.switches:
            kept[flag] += 1
        elif old and old[1] not in (0, history.lease):
            continue
        elif is_leased and key not in command.keys and "--include-leased" not in command.switches:
            kept["--include-leased"] += 1
        elif old is None:
            del after[key]
        else:
            after[key] = old
    if any(after.get(key) != target.get(key) for key in filter(command.selects, command.keys)):
        return "named key", after, kept
    if command.searches and restores_nothing(command, history, after):
        return "not restored", after, kept
    return "quiet" if command.is_late else "kept" if kept else "success", after, kept


def restores_nothing(command: Command, history: History, after: State) -> bool:
    """Whether a deletion from before the snapshot stands, and none from after it is restored."""
    stands = any(
        revision <= command.target and command.selects(key) and not version[1]
        for revision, key, version in history.deletions()
        if history.now.get(key) != version
    )
    restores = any(
        command.selects(key) and not version[1] and after.get(key) == version
        for key, version in history.states[command.target].items()
        if key not in history.now or history.created[key] > command.target
    )
    return stands and not restores


def check_round(number: int) -> str:
    rng, history = random.Random(f"{SEED}/{number}"), History(f"{number}/")
    command = make_source(rng, history, Path(DIRECTORY, str(number)))
    choose_flags(rng, command, history.root)
    outcome, after, kept = predict(command, history)
    status = 0 if outcome in ("success", "kept", "quiet") else 1

    def expect(is_met: bool, problem: str) -> None:
        if not is_met:
            sys.exit(f"{history.states}\n{' '.join(result.args)}\n{result.stdout}{result.stderr}"
                     f"seed {SEED}, round {number}, expecting '{outcome}': {problem}")

    result = run(ADMIN, *command.words())
    has_plan = outcome not in ("time", "no key")
    expect(history.read() == (history.revision, history.now), "the dry run has written")
    expect(result.returncode == (0 if has_plan else 1), "the dry run's exit status is wrong")
    announces_failure = "With --apply it would fail" in result.stdout
    expect(announces_failure == (has_plan and status == 1), "the dry run predicts otherwise")

    result = run(ADMIN, *command.words(), "--apply")
    revision, found = history.read()
    expect(result.returncode == status, f"the exit status is not {status}")
    expect(found == after, f"the keys are {found}, not {after}")
    counts = re.findall(r"^Kept (\d+) .*(--[a-z-]+)", result.stdout, re.MULTILINE)
    expect({flag: int(count) for count, flag in counts} == kept, f"it should have kept {kept}")

    if status == 0:
        result = run(ADMIN, *command.words(), "--apply")
        expect(result.returncode == 0, "the second run has failed")
        expect(history.read() == (revision, after), "the second run has written")
    return outcome


def main() -> None:
    outcomes = Counter(map(check_round, range(int(ROUNDS))))
    if missing := [it for it in OUTCOMES if it not in outcomes]:
        sys.exit(f"seed {SEED}: no round had the outcomes {missing}")
    print(f"{ROUNDS} random reverts agree with the model:", dict(outcomes))


main()
