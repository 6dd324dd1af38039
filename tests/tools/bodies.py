"""Generates request bodies. Each table has the values that a field may get, by its path."""

import copy
from random import Random
from typing import Any

IMAGE = "localhost/box:1"
SECOND = 1_000_000_000
Table = dict[str, list[Any]]

LABELS = [{}, {"a": "b"}, {"empty": "", "Mixed.Case/key": "x y"}]
HEALTH = [{}, {"Test": ["NONE"]}, {"Test": ["CMD-SHELL", "true"], "Interval": 900 * SECOND + 4000, "Retries": 2}]
ULIMITS = [{"Name": "nproc", "Soft": 900, "Hard": 999}, {"Name": "core", "Soft": 0, "Hard": 0}]
MOUNTS = [
    {"Type": "volume", "Source": "data", "Target": "/v", "VolumeOptions": {}},
    {"Type": "bind", "Source": "/usr", "Target": "/b", "ReadOnly": True},
    {"Type": "tmpfs", "Target": "/t"},
    {"Type": "tmpfs", "Target": "/u", "TmpfsOptions": {"SizeBytes": 1 << 20}},
    {"Type": "bind", "Source": "/usr", "Target": "/c", "ReadOnly": True, "BindOptions": {"Propagation": "rprivate"}},
]
PORTS = [
    {"TargetPort": 81, "PublishedPort": 8081},
    {"Protocol": "udp", "TargetPort": 53, "PublishedPort": 8053, "PublishMode": "host"},
]
ROLLOUTS = [
    {},
    {"Parallelism": 2, "Order": "start-first"},
    {"Parallelism": 1, "Delay": SECOND, "Monitor": 5 * SECOND, "FailureAction": "continue", "MaxFailureRatio": 0.5},
]


def below(parent: str, table: Table) -> Table:
    return {f"{parent}/{path}": values for path, values in table.items()}


SERVICE: Table = {
    "Labels": LABELS,
    "Unknown": [1],
    "UpdateConfig": ROLLOUTS,
    "RollbackConfig": ROLLOUTS,
    "EndpointSpec": [{}, {"Mode": "dnsrr"}, {"Ports": PORTS}, {"Mode": "vip", "Ports": PORTS[::-1]}],
    **below("TaskTemplate", {
        "ForceUpdate": [0, 3],
        "LogDriver": [{"Name": "json-file"}, {"Name": "local", "Options": {"max-file": "2"}}],
        "Resources": [{}, {"Limits": {}, "Reservations": {}}, {"Limits": {"MemoryBytes": 64 << 20, "Pids": 9}}],
        "RestartPolicy": [{}, {"Condition": "none"}, {"Delay": 0, "MaxAttempts": 2, "Window": 0}, {"Delay": 5 * SECOND}],
        "Placement": [{}, {"Constraints": ["node.role == manager", "node.labels.a!=b"]}, {"MaxReplicas": 2}],
    }),
    **below("TaskTemplate/ContainerSpec", {
        "Image": ["localhost/absent", "localhost/absent:2"],
        "Labels": LABELS,
        "Command": [[], ["sh", "-c"]],
        "Args": [[], ["a b", ""]],
        "Env": [[], ["B=1", "A=", "B=2", "C"]],
        "Hostname": ["", "{{.Node.Hostname}}"],
        "Dir": ["/tmp/"],
        "User": ["1:2"],
        "Groups": [["5", "3"]],
        "Init": [False, True],
        "TTY": [False, True],
        "ReadOnly": [False, True],
        "StopSignal": ["15", "INT", "SIGQUIT"],
        "StopGracePeriod": [0, 10 * SECOND],
        "Healthcheck": HEALTH,
        "Hosts": [["192.0.2.1 b a", "192.0.2.2 c"]],
        "DNSConfig": [{}, {"Nameservers": ["127.0.0.9"], "Search": ["test"]}],
        "Privileges": [{}],
        "CapabilityAdd": [["net_admin", "CAP_CHOWN"]],
        "Sysctls": [{}, {"net.core.somaxconn": "99"}],
        "Ulimits": [ULIMITS, ULIMITS[::-1]],
        "Mounts": [[], MOUNTS, MOUNTS[::-1]],
        "Secrets": [[{"SecretID": "$secret", "SecretName": "key", "File": {"Name": it, "UID": "0", "GID": "0", "Mode": 256}}]
                    for it in ["key", "other", "/run/secrets/key", "/etc/key"]],
    }),
}

CONTAINER: Table = {
    "name": ["in-body"],
    "Labels": LABELS,
    "Env": [[], ["B=1", "A=", "B=2"], ["PATH=/bin", "HOME=/x"]],
    "Hostname": ["own"],
    "Domainname": ["test"],
    "User": ["1", "1:2"],
    "WorkingDir": ["/tmp"],
    "Tty": [False, True],
    "OpenStdin": [False, True],
    "AttachStdout": [False, True],
    "Entrypoint": [["busybox"], "busybox"],
    "StopSignal": ["15", "INT", "SIGQUIT"],
    "StopTimeout": [0, 10],
    "Healthcheck": HEALTH,
    "ExposedPorts": [{}, {"80/tcp": {}, "53/udp": {}}],
    "Volumes": [{}, {"/anonymous": {}}],
    **below("HostConfig", {
        "NetworkMode": ["default", "bridge", "none"],
        "Binds": [[], ["/usr:/x:ro", "data:/y:rw"]],
        "Mounts": [[], MOUNTS],
        "Tmpfs": [{"/run": "size=1m"}],
        "PortBindings": [{}, {"80/tcp": [{"HostPort": "8090"}]}, {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8091"}]}],
        "RestartPolicy": [{"Name": "no"}, {"Name": "unless-stopped"}, {"Name": "on-failure", "MaximumRetryCount": 2}],
        "CapAdd": [[], ["net_admin", "CAP_CHOWN"]],
        "CapDrop": [["ALL"]],
        "Dns": [[], ["127.0.0.9"]],
        "DnsSearch": [["test"]],
        "ExtraHosts": [[], ["b:192.0.2.1", "a:192.0.2.2"]],
        "GroupAdd": [["5", "3"]],
        "SecurityOpt": [["no-new-privileges:true"], ["label=disable", "seccomp:unconfined"]],
        "Init": [False],
        "IpcMode": ["private", "shareable"],
        "ReadonlyRootfs": [False, True],
        "ShmSize": [0, 1 << 20],
        "Sysctls": [{}, {"net.core.somaxconn": "99"}],
        "Ulimits": [[], ULIMITS],
        "LogConfig": [{"Type": "json-file"}, {"Type": "local", "Config": {"max-file": "2"}}],
        "Memory": [0, 64 << 20],
        "CpuShares": [0, 512],
        "PidsLimit": [0, 50],
    }),
}

NETWORK: Table = {
    "Labels": LABELS,
    "Unknown": [1],
    "Driver": ["bridge", "overlay"],
    "Internal": [False, True],
    "Attachable": [False, True],
    "Options": [{}, {"com.docker.network.driver.mtu": "1300"}],
    "IPAM/Options": [{}, {"a": "b"}],
    "IPAM/Config": [[{"Subnet": "10.99.0.0/24", "Gateway": "10.99.0.9", "IPRange": "10.99.0.128/25", "AuxiliaryAddresses": {}}]],
}

VOLUME: Table = {
    "Labels": LABELS,
    "Unknown": [1],
    "Driver": ["", "local"],
    "DriverOpts": [{}, {"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}],
}


def vary(random: Random, body: dict[str, Any], table: Table, share: float) -> dict[str, Any]:
    """Returns `body` with about that share of the table's fields set. Some are null or in lower case."""
    body = copy.deepcopy(body)
    for path, values in table.items():
        if random.random() < share:
            *parents, key = path.split("/")
            parent = body
            for name in parents:
                parent = parent.setdefault(name, {})
            value = random.choice(values)
            if key.lower() in parent:
                key = key.lower()
            elif key not in parent:
                key, value = random.choices([(key, value), (key.lower(), value), (key, None)], [8, 1, 1])[0]
            parent[key] = value
    return body
