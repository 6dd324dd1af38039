"""python-on-whales runs the docker client, and validates what it inspects against typed models."""

from pathlib import Path

from python_on_whales import docker

IMAGE = "localhost/box:1"
STACK = f"""services:
  web: {{image: "{IMAGE}", command: sleep 999, stop_signal: KILL, deploy: {{update_config: {{monitor: 1s}}}}}}
"""


def containers() -> None:
    assert docker.run(IMAGE, ["sh", "-c", "echo out"], remove=True) == "out"
    with docker.network.create("local") as network, docker.volume.create("data") as volume:
        solo = docker.run(IMAGE, ["sleep", "999"], detach=True, envs={"A": "1"}, networks=[network], volumes=[(volume, "/data")])
        assert solo.config.env == ["A=1"]
        assert solo.execute(["sh", "-c", "echo $A"]) == "1"
        assert list(network.containers) == [solo.id]
        assert docker.stats()[0].memory_used > 0
        solo.remove(force=True)


def stacks() -> None:
    assert docker.system.info().swarm.nodes == 3
    Path("stack.yml").write_text(STACK)
    stack = docker.stack.deploy("shop", ["stack.yml"])
    [web] = stack.services()
    web.scale(3)
    # One of these tasks has its container on this node, under the same ID.
    assert {(it.node_id, it.status.state) for it in web.ps()} == {(it.id, "running") for it in docker.node.list()}
    web.update(force=True)
    assert web.spec.task_template.container_spec.image.startswith(IMAGE)
    assert len(web.ps()) == 6
    stack.remove()


containers()
stacks()
