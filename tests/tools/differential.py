"""Sends the same seeded sequences of requests to dockerd and skep, and compares status codes and values.

    differential.py DOCKERD_SOCKET SKEP_SOCKET

Each daemon must be the only node of a swarm, and have the image of bodies.py. SKEP_SEED is the first seed, and SKEP_SEEDS
their number. differences.txt lists what may differ.
"""

import json
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import bodies
from bodies import IMAGE, vary
from engine import Engine, until

# What a sequence observed, each with a name.
Observations = Iterator[tuple[str, Any]]
Sequence = Callable[[Engine, Random], Observations]
SLEEP = ["busybox", "sleep", "999"]


def filters(**wanted: str) -> str:
    return "filters=" + quote(json.dumps({key: [value] for key, value in wanted.items()}))


def pick(value: dict[str, Any], keys: str) -> dict[str, Any]:
    return {key: value[key] for key in keys.split() if key in value}


def replace(value: Any, old: str, new: str) -> Any:
    return json.loads(json.dumps(value).replace(old, new))


def service(engine: Engine, random: Random) -> Observations:
    secret = engine.must("POST /secrets/create", {"Name": "key", "Data": "YQ=="})["ID"]
    base = {"Name": "web", "Mode": {"Replicated": {"Replicas": 0}}, "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}}}
    spec = vary(random, base, bodies.SERVICE, 0.4)
    engine.must("POST /services/create", replace(spec, "$secret", secret))
    yield "duplicate", engine.send("POST /services/create", base)[0]
    for _ in range(6):
        before = engine.must("GET /services/web")
        yield "inspect", replace(pick(before, "Spec PreviousSpec"), secret, "$secret")
        yield "list", replace(pick(engine.must(f"GET /services?{filters(name='web')}")[0], "Spec PreviousSpec"), secret, "$secret")
        yield "defaults", replace(engine.must("GET /services/web?insertDefaults=1")["Spec"], secret, "$secret")
        action = random.choice(["change", "change", "repeat", "write-back", "rollback"])
        if action == "change":
            spec = vary(random, spec, bodies.SERVICE, 0.15)
        body = before["Spec"] if action in ("write-back", "rollback") else replace(spec, "$secret", secret)
        query = "&rollback=previous" if action == "rollback" else ""

        def update() -> int | None:
            # Swarm's allocator changes the version too.
            version = engine.must("GET /services/web")["Version"]["Index"]
            status, response = engine.send(f"POST /services/web/update?version={version}{query}", body)
            return None if "out of sequence" in str(response) else status

        status = until("the update is in sequence", update)
        yield action, status
        if status == 200:
            yield "stale", engine.send(f"POST /services/web/update?version={before['Version']['Index']}", body)[0]
    for line in ["DELETE /services/web", "GET /services/web", "DELETE /secrets/key"]:
        yield "remove", engine.send(line)[0]


def container(engine: Engine, random: Random) -> Observations:
    body = vary(random, {"Image": IMAGE, "Cmd": SLEEP, "HostConfig": {}}, bodies.CONTAINER, 0.4)
    own = engine.must("POST /containers/create?name=box", body)["Id"]
    yield "duplicate", engine.send("POST /containers/create?name=box", body)[0]
    shown = replace(engine.must("GET /containers/box/json"), own[:12], "$id")
    yield "inspect", pick(shown, "Name Path Args Config HostConfig")
    yield "mounts", {it["Destination"]: pick(it, "Type Mode RW Propagation") for it in shown["Mounts"]}
    for action in random.choices(["start", "start", "stop?t=0", "kill", "pause", "unpause", "rename?name=box"], k=5):
        status = engine.send(f"POST /containers/box/{action}")[0]
        yield f"{action.split('?')[0]}-{shown['State']['Status']}", status
        if status == 204 and action in ("kill", "stop?t=0"):
            engine.must("POST /containers/box/wait")
        shown = engine.must("GET /containers/box/json")
        yield "state", pick(shown["State"], "Status Running Paused ExitCode")
        listed = engine.must(f"GET /containers/json?{filters(id=own)}")
        yield "list", [pick(it, "Names Image Command Labels State HostConfig") for it in listed]
    for line in ["DELETE /containers/box?v=1", "DELETE /containers/box?force=1&v=1", "GET /containers/box/json"]:
        yield "remove", engine.send(line)[0]


def task(engine: Engine, random: Random) -> Observations:
    spec = {"Image": IMAGE, "Command": ["busybox", "sh", "-c", "echo >/new; exec busybox sleep 999"], "Env": ["A=1"]}
    body = {"Name": "once", "TaskTemplate": {"ContainerSpec": spec, "RestartPolicy": {"Condition": "none"}}}
    owner = engine.must("POST /services/create", body)["ID"]

    def in_state(state: str) -> list[Any]:
        return [it for it in engine.must(f"GET /tasks?{filters(service=owner)}") if it["Status"]["State"] == state]

    own = until("the task runs", lambda: in_state("running"))[0]["Status"]["ContainerStatus"]["ContainerID"]
    at = f"/containers/{own}"
    yield "inspect", pick(engine.must(f"GET {at}/json")["Config"], "Image Env Entrypoint Cmd User WorkingDir")
    yield "changes", until("the task has written its file", lambda: engine.must(f"GET {at}/changes"))
    for line in [f"POST {at}/start", f"DELETE {at}", f"POST {at}/pause", f"POST {at}/unpause"]:
        yield "running", engine.send(line)[0]
    yield "spec", in_state("running")[0]["Spec"]
    yield "rename", engine.send(f"POST {at}/rename?name=pet")[0]
    yield "update", engine.send("POST /containers/pet/update", {"CpuShares": random.randrange(2, 999)})[0]
    shown = engine.must(f"GET {at}/json")
    yield "changed", [shown["Name"], shown["HostConfig"]["CpuShares"]]
    process = engine.must(f"POST {at}/exec", {"Cmd": ["busybox", random.choice(["true", "false"])]})["Id"]
    engine.must(f"POST /exec/{process}/start", {"Detach": True})
    until("the process has exited", lambda: engine.must(f"GET /exec/{process}/json")["ExitCode"] is not None)
    yield "exec", pick(engine.must(f"GET /exec/{process}/json"), "Running ExitCode")
    ending = random.choice([f"POST {at}/stop?t=0", f"POST {at}/kill", f"DELETE {at}?force=1"])
    yield "end", engine.send(ending)[0]
    until("the task has failed", lambda: in_state("failed"))
    yield "wait", engine.send(f"POST {at}/wait")[1].get("StatusCode")
    for line in [f"HEAD {at}/archive?path=/new", f"POST {at}/stop", f"POST {at}/kill", f"DELETE {at}", f"GET {at}/json"]:
        yield "ended", engine.send(line)[0]
    events = engine.must(f"GET /events?since=1&until={time.time():.6f}&{filters(container=own)}")
    # In dockerd, the order of kill, die and stop is a race, and a signal may be sent twice.
    yield "events", {it["Action"]: pick(it["Actor"]["Attributes"], "exitCode com.docker.swarm.service.name") for it in events}
    engine.must("DELETE /services/once")


def network(engine: Engine, random: Random) -> Observations:
    base = {"Name": "net", "CheckDuplicate": True, "IPAM": {"Driver": "default", "Config": [{"Subnet": "10.99.0.0/24"}]}}
    body = vary(random, base, bodies.NETWORK, 0.6)
    engine.must("POST /networks/create", body)
    until("the network is allocated", lambda: engine.must("GET /networks/net")["Driver"])
    yield "duplicate", engine.send("POST /networks/create", body)[0]
    yield "inspect", pick(engine.must("GET /networks/net"), "Name Scope Driver IPAM Internal Attachable Ingress Options Labels")
    yield "list", [it["Name"] for it in engine.must(f"GET /networks?{filters(label='a=b')}")]
    for line in ["DELETE /networks/net", "GET /networks/net", "DELETE /networks/host"]:
        yield "remove", engine.send(line)[0]


def volume(engine: Engine, random: Random) -> Observations:
    body = vary(random, {"Name": "vol"}, bodies.VOLUME, 0.6)
    for line in ["POST /volumes/create", "POST /volumes/create", "GET /volumes/vol"]:
        status, shown = engine.send(line, body if line.startswith("POST") else None)
        yield "inspect", {"status": status, **pick(shown, "Name Driver Scope Labels Options")}
    for line in ["DELETE /volumes/vol", "DELETE /volumes/vol", "DELETE /volumes/vol?force=1"]:
        yield "remove", engine.send(line)[0]


def compare(path: str, docker: Any, skep: Any) -> Iterator[str]:
    """Yields a line `PATH DOCKER SKEP` for each value that differs."""
    if isinstance(docker, dict) and isinstance(skep, dict):
        for key in sorted(docker.keys() | skep.keys()):
            yield from compare(f"{path}/{key}", docker.get(key, ...), skep.get(key, ...))
    elif isinstance(docker, list) and isinstance(skep, list) and len(docker) == len(skep):
        for pair in zip(docker, skep):
            yield from compare(path, *pair)
    elif docker != skep:
        yield " ".join([path, *("absent" if it is ... else json.dumps(it, separators=(",", ":")) for it in (docker, skep))])


def main() -> None:
    engines = [Engine(path) for path in sys.argv[1:]]
    lines = Path(__file__).with_name("differences.txt").read_text().splitlines()
    accepted = [re.compile(it[: it.index("  # ")]) for it in lines if it and not it.startswith("#")]
    first, count = int(os.environ.get("SKEP_SEED", 1)), int(os.environ.get("SKEP_SEEDS", 6))
    sequences: list[Sequence] = [service, container, task, network, volume]
    found: dict[str, int] = {}
    compared = 0
    with ThreadPoolExecutor() as pool:
        for seed in range(first, first + count):
            for sequence in sequences:
                print(f"seed {seed}: {sequence.__name__}", file=sys.stderr)
                docker, skep = pool.map(lambda it: list(sequence(it, Random(seed))), engines)
                for (name, expected), (other, actual) in zip(docker, skep):
                    if name != other:
                        found.setdefault(f"{sequence.__name__} diverges: {name} {other}", seed)
                        break
                    compared += 1
                    for line in compare(f"{sequence.__name__}/{name}", expected, actual):
                        if not any(it.fullmatch(line) for it in accepted):
                            found.setdefault(line, seed)
    for line, seed in sorted(found.items()):
        print(f"{line} (seed {seed})")
    print(f"{compared} responses compared, {len(found)} differences")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
