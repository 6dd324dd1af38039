// dockerode repeats query parameters in the body, and hijacks connections for attach and exec.
const assert = require("node:assert/strict");
const { PassThrough } = require("node:stream");
const { text } = require("node:stream/consumers");
const Docker = require("dockerode");

const docker = new Docker();
const Image = "localhost/box:1";

async function containers() {
  const output = new PassThrough();
  const [exit, once] = await docker.run(Image, ["sh", "-c", "echo out; exit 3"], output);
  assert.equal(exit.StatusCode, 3);
  assert.equal(await text(output), "out\r\n");
  await once.remove();

  const solo = await docker.createContainer({ name: "solo", Image, Cmd: ["sleep", "999"], Env: ["A=1"] });
  await solo.start();
  assert.deepEqual((await docker.getContainer("solo").inspect()).Config.Env, ["A=1"]);
  const exec = await solo.exec({ Cmd: ["sh", "-c", "echo A is $A"], AttachStdout: true });
  assert.match(await text(await exec.start({ hijack: true })), /A is 1/);
  assert.ok((await solo.stats({ stream: false })).precpu_stats.system_cpu_usage > 0);
  await solo.stop({ t: 0 });
  await solo.remove();
}

async function services() {
  const network = await docker.createNetwork({ Name: "back", Driver: "overlay" });
  const TaskTemplate = { ContainerSpec: { Image, Command: ["sleep", "999"], StopSignal: "KILL" }, Networks: [{ Target: "back" }] };
  const service = await docker.createService({ Name: "web", TaskTemplate });
  const { Spec, Version } = await service.inspect();
  const scaled = { ...Spec, Mode: { Replicated: { Replicas: 3 } } };
  await service.update({ ...scaled, version: Version.Index });
  const after = await service.inspect();
  assert.deepEqual([after.Spec, after.PreviousSpec], [scaled, Spec]);
  await service.remove();
  await network.remove();
}

containers().then(services);
