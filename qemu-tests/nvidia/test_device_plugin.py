"""Checks the manual's NVIDIA recipe with real Helm and the real NVIDIA runtime. run.sh provides both."""

import json
import os
import re
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import yaml

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
EXTENSION = ROOT / "image/extensions/nvidia"
RECIPE = tomllib.loads((EXTENSION / "recipe.toml").read_text())
PAGE = (ROOT / "docs/operations/nvidia.md").read_text()
RUNTIME_CLASS, CLUSTER_FILE = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL))
[(RELEASE, CHART_ENTRY)] = CLUSTER_FILE["charts"].items()
TOOLKIT = Path(os.environ["NVIDIA_TOOLKIT"])
CHART = Path(os.environ["NVIDIA_CHART"])


class CommandError(AssertionError):
    pass


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, **options)
    if result.returncode:
        raise CommandError(f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def render_plugin_pod():
    arguments = ["--namespace", CHART_ENTRY["namespace"], "--show-only", "templates/daemonset-device-plugin.yml"]
    text = run("helm", "template", RELEASE, CHART, *arguments, "--values=-", input=json.dumps(CHART_ENTRY["values"]))
    return yaml.safe_load(text)["spec"]["template"]["spec"]


def selects(pod, labels):
    def matches(expression):
        value = labels.get(expression["key"])
        return {"Exists": value is not None, "In": value in expression.get("values", [])}[expression["operator"]]

    terms = pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
    has_affinity = any(all(map(matches, term["matchExpressions"])) for term in terms)
    return has_affinity and pod.get("nodeSelector", {}).items() <= labels.items()


def oci_spec(container):
    """Translates the parts of a Kubernetes container that decide which GPUs the runtime adds."""
    added = container.get("securityContext", {}).get("capabilities", {}).get("add", [])
    process = {
        "cwd": "/",
        "user": {"uid": 0, "gid": 0},
        "env": [f"{variable['name']}={variable['value']}" for variable in container["env"]],
        "capabilities": {"bounding": [f"CAP_{name}" for name in ["CHOWN", *added]]},
    }
    return {"ociVersion": "1.3.0", "root": {"path": "rootfs"}, "process": process, "linux": {}}


def run_on_mock_node(program, *arguments, spec=None, has_gpu=True):
    """Runs a program of the extension with the shipped config, a private /run, and a runc that prints its OCI spec."""
    unit = (EXTENSION / "files/usr/lib/systemd/system/nvidia-cdi.service").read_text()
    [cdi_path] = re.findall(r"cdi generate --output=/(run/\S+)", unit)
    with tempfile.TemporaryDirectory() as folder:
        node = Path(folder)
        (node / cdi_path).parent.mkdir(parents=True)
        if has_gpu:
            (node / cdi_path).write_text((HERE / "cdi.yaml").read_text())
        (node / "config.json").write_text(json.dumps(spec))
        (node / "runc").write_text("#!/bin/sh\nexec cat config.json\n")
        (node / "runc").chmod(0o755)
        environment = {"PATH": f"{node}:/usr/bin", "XDG_CONFIG_HOME": EXTENSION / "files/etc"}
        isolated = ["unshare", "--map-root-user", "--mount", "sh", "-c", 'mount -n --bind run /run && exec "$@"', "sh"]
        command = [TOOLKIT / program.lstrip("/"), "--log", "/dev/stderr", *arguments]
        return run(*isolated, *command, cwd=node, env=environment)


def handler_options():
    return RECIPE["runtime-handlers"][RUNTIME_CLASS["handler"]]["options"]


def create_container(spec, has_gpu=True):
    """Returns the OCI spec that runc receives from the manual's runtime class."""
    command = [handler_options()["BinaryName"], "--systemd-cgroup", "create", "--bundle", ".", "test"]
    return json.loads(run_on_mock_node(*command, spec=spec, has_gpu=has_gpu))


class DevicePlugin(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.pod = render_plugin_pod()
        [cls.container] = cls.pod["containers"]

    def test_manual_names_the_tested_chart(self):
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((CHART_ENTRY["chart"], CHART_ENTRY["version"]), (chart["name"], chart["version"]))

    def test_plugin_selects_only_nodes_with_the_extension(self):
        for extension, expected in [(RECIPE["name"], True), ("amd-gpu", False)]:
            labels = {f"extensions.machined/{extension}": "1.0"}
            self.assertEqual(selects(self.pod, labels), expected, (labels, self.pod["affinity"]))

    def test_plugin_gets_the_driver_and_the_gpus(self):
        self.assertEqual(self.pod.get("runtimeClassName"), RUNTIME_CLASS["metadata"]["name"])
        spec = create_container(oci_spec(self.container))
        devices = spec["linux"].get("devices", [])
        self.assertCountEqual([device["path"] for device in devices], ["/dev/nvidia0", "/dev/nvidiactl"], spec)
        allowed = {(rule["major"], rule["minor"]) for rule in spec["linux"]["resources"]["devices"] if rule["allow"]}
        self.assertEqual(allowed, {(device["major"], device["minor"]) for device in devices})
        self.assertTrue(any("libnvidia-ml.so" in mount["destination"] for mount in spec["mounts"]), spec)

    def test_plugin_has_what_it_needs_to_write_cdi_files_for_workloads(self):
        self.assertIn({"name": "DEVICE_LIST_STRATEGY", "value": "cdi-cri"}, self.container["env"])
        volumes = {volume["name"]: volume["hostPath"]["path"] for volume in self.pod["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]}
        self.assertEqual((mounts.get("/driver-root"), mounts.get("/var/run/cdi")), ("/", "/var/run/cdi"))
        self.assertTrue((TOOLKIT / "usr/bin/nvidia-ctk").exists(), "the plugin's CDI hooks run this program")

    def test_plugin_fails_with_the_documented_error_without_a_gpu(self):
        [message] = re.findall(r"The plugin fails with `(.*?)`", PAGE)
        with self.assertRaisesRegex(CommandError, re.escape(message)):
            create_container(oci_spec(self.container), has_gpu=False)


class Runtime(unittest.TestCase):
    def test_unprivileged_container_cannot_choose_gpus(self):
        def with_variable(value):
            return oci_spec({"env": [{"name": "NVIDIA_VISIBLE_DEVICES", "value": value}]})

        mount = {"source": "/dev/null", "destination": "/var/run/nvidia-container-devices/all"}
        requests = {
            "variable": with_variable("all"),
            "variable with a CDI name": with_variable("nvidia.com/gpu=all"),
            "annotation": with_variable("void") | {"annotations": {"cdi.k8s.io/gpu": "nvidia.com/gpu=all"}},
            "mount": with_variable("void") | {"mounts": [mount]},
        }
        for name, spec in requests.items():
            with self.subTest(name):
                self.assertEqual(create_container(spec), spec)

    def test_handler_uses_the_cgroup_driver_of_kubelet(self):
        self.assertIs(handler_options().get("SystemdCgroup"), True)

    def test_boot_check_of_the_runtime_needs_no_gpu(self):
        self.assertIn("NVIDIA Container Runtime", run_on_mock_node(*RECIPE["checks"]["runtime"], has_gpu=False))
