"""Tests host detection, the preflight check and the container commands, on a mocked host."""

import os
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
FILES = ".ci/just .ci/preflight .ci/container image/host.sh image/lib.sh .devcontainer/Containerfile Cargo.toml"
FILES += " image/architecture.sh image/architectures.tsv"
PROGRAMS = "awk basename bash cat cut dirname env grep mkdir mktemp realpath rm sed sha256sum sort tail timeout"
RUST_VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
UBUNTU = 'ID=ubuntu\nID_LIKE=debian\nVERSION_ID="24.04"\nPRETTY_NAME="Ubuntu 24.04"'
ENGINE = """case $1 in
image) exit 1 ;;
container) cat "$0.container" ;;
create) echo "${!#}" >"$0.container" ;;
exec) exit "${EXEC_STATUS:-0}" ;;
esac"""


class MockedHost(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve() / "my host"
        self.checkout = self.root / "checkout"
        for name in FILES.split():
            self.write(f"checkout/{name}", (REPOSITORY / name).read_text())
        self.write("checkout/.ci/tool", "#!/bin/sh\necho /tools")
        self.write("etc/os-release", 'ID=debian\nVERSION_ID="13"')
        self.mock("uname", '[ "$1" = -s ] && echo Linux || echo x86_64')
        self.mock("id", "echo 0")
        self.mock("cargo", f"echo cargo {RUST_VERSION}.0")
        self.mock("unshare")
        self.mock("just")
        self.mock("podman", ENGINE)
        self.mock("docker", ENGINE)
        self.set_disk(25)
        self.set_memory(7700, 6000)
        for name in PROGRAMS.split():
            (self.root / "bin" / name).symlink_to(shutil.which(name))

    def write(self, name: str, text: str = "") -> None:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        path.write_text(text + "\n")
        path.chmod(0o755)

    def mock(self, name: str, script: str = "") -> None:
        self.write(f"bin/{name}", f'#!/bin/bash\n(IFS="|"; echo "{name}|$*") >>"$HOME/calls"\n{script}')

    def set_disk(self, gigabytes: int) -> None:
        self.mock("df", f"echo {gigabytes * 10**9} /")

    def set_memory(self, total: int, available: int) -> None:
        self.write("proc/meminfo", f"MemTotal:  {total * 1024} kB\nMemAvailable:  {available * 1024} kB")

    def shell(self, command: str, status: int = 0, terminal: int | None = None) -> str:
        """Runs the command and returns its standard error."""
        self.write("calls")
        result = subprocess.run(
            ["/bin/bash", "-ec", command],
            cwd=self.checkout,
            env={"PATH": str(self.root / "bin"), "HOME": self.root, "MACHINED_TEST_HOST_ROOT": self.root},
            stdin=terminal or subprocess.DEVNULL,
            stdout=terminal or subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            timeout=60,
            check=False,
        )
        self.assertEqual(result.returncode, status, result.stderr)
        return result.stderr

    def calls(self, prefix: str) -> str:
        """Returns the last command's calls of mocked programs, with "|" between arguments."""
        return "\n".join(line for line in (self.root / "calls").read_text().splitlines() if line.startswith(prefix))


class HostDetection(MockedHost):
    def test_only_debian_12_and_13_build_natively(self) -> None:
        native = ["ID=debian\nVERSION_ID=12", 'ID=debian\nVERSION_ID="13"']
        for release in [*native, UBUNTU, "ID=fedora\nVERSION_ID=43", "ID=debian\nVERSION_ID=11", "ID=debian", ""]:
            with self.subTest(release):
                self.write("etc/os-release", release)
                self.shell("VERSION_ID=13 .ci/just demo")
                self.assertEqual(bool(self.calls("just|demo")), release in native)
                self.assertEqual(bool(self.calls("podman|exec")), release not in native)

    def test_variable_overrides_detection(self) -> None:
        self.shell("MACHINED_CONTAINER=docker .ci/just lint")
        self.assertTrue(self.calls("docker|exec"))
        self.write("etc/os-release", UBUNTU)
        self.shell("MACHINED_CONTAINER=none .ci/just lint")
        self.assertTrue(self.calls("just|lint"))
        self.assertIn("use podman, docker or none", self.shell("MACHINED_CONTAINER=yes .ci/just", 2))

    def test_only_debian_12_uses_backports(self) -> None:
        for name in ["apt-get", "dpkg-query", "cp", "head"]:
            self.mock(name)
        for version in [12, 13]:
            self.write("etc/os-release", f"ID=debian\nVERSION_ID={version}")
            self.shell(". image/lib.sh; install_recent mkosi")
            self.assertIn("|mkosi", self.calls("apt-get"))
            self.assertEqual("bookworm-backports" in self.calls("apt-get"), version == 12)

    def test_mirror_list_is_resolved(self) -> None:
        self.write("mirrors", "# comment\nhttp://mirror.example/debian\tpriority:1")
        source = self.shell('. image/lib.sh; apt_source deb trixie main "mirror+file:$HOME/mirrors/" >&2')
        self.assertIn("URIs: http://mirror.example/debian\n", source)


class Preflight(MockedHost):
    def test_one_message_lists_everything_and_no_recipe_runs(self) -> None:
        self.write("etc/os-release", UBUNTU)
        self.mock("uname", '[ "$1" = -s ] && echo Linux || echo riscv64')
        self.mock("id", "echo 1000")
        self.mock("cargo", "echo cargo 1.85.0")
        self.set_disk(3)
        self.set_memory(3900, 3000)
        message = self.shell("MACHINED_CONTAINER=none .ci/just demo", 1)
        for part in ["cannot run demo", "riscv64", "Ubuntu 24.04", "Root:", "1.85.0", "3900 MiB", "3 GB are free"]:
            self.assertEqual(message.count(part), 1, message)
        self.assertFalse(self.calls("just"))
        self.shell("MACHINED_CONTAINER=none MACHINED_PREFLIGHT=skip .ci/just demo")

    def test_missing_rust_and_mount_privilege_are_reported(self) -> None:
        (self.root / "bin/cargo").unlink()
        self.mock("unshare", "exit 1")
        self.assertRegex(self.shell(".ci/just test", 1), "Mount namespaces.*\n.*no working cargo")

    def test_container_host_needs_an_engine_and_root_but_no_rust(self) -> None:
        self.write("etc/os-release", UBUNTU)
        for name in ["cargo", "podman", "docker"]:
            (self.root / "bin" / name).unlink()
        self.mock("id", "echo 1000")
        self.set_disk(3)
        message = self.shell(".ci/just demo", 1)
        self.assertRegex(message, "Podman or Docker.*\n.*sudo.*\n.*disk space")
        self.assertNotIn("Rust", message)

    def test_warm_caches_need_less_disk_space(self) -> None:
        self.set_disk(4)
        self.assertIn("22 GB of disk space", self.shell(".ci/just demo", 1))
        self.write("checkout/target/image/machinectl")
        self.write(".cache/machined/components/kubernetes-v1/kubelet")
        self.write(".cache/machined/image-base/key/root/usr")
        self.shell(".ci/just demo")

    def test_each_file_system_is_checked_for_its_own_share(self) -> None:
        self.mock("df", "[[ $3 == */checkout ]] && echo 1000000000 /my disk || echo 17000000000 /")
        message = self.shell(".ci/just demo", 1)
        self.assertIn("5 GB of disk space on /my disk: 1 GB", message)
        self.assertEqual(message.count("disk space"), 1)

    def test_memory_of_the_previous_demo_is_not_demanded_again(self) -> None:
        self.set_memory(7700, 2000)
        self.assertIn("2000 MiB are available", self.shell(".ci/just demo", 1))
        self.write(".local/state/machined-demo/machinectl/clusters/demo/cluster.json")
        self.shell(".ci/just demo")

    def test_ha_demo_checks_memory_and_disk(self) -> None:
        self.set_memory(7700, 2000)
        self.set_disk(3)
        self.write(".local/state/machined-demo/machinectl/clusters/demo/cluster.json")
        self.assertRegex(self.shell(".ci/just demo-ha", 1), "2000 MiB.*\n.*3 GB are free.*machined-demo-ha")
        self.set_disk(25)
        self.write(".local/state/machined-demo-ha/machinectl/clusters/ha/cluster.json")
        self.shell(".ci/just demo-ha")

    def test_suggested_command_finds_cargo_outside_the_path(self) -> None:
        (self.root / "bin/cargo").unlink()
        self.mock("getent", 'echo "$2:x:0:0::$HOME/$2:/bin/sh"')
        self.mock("sudo", 'exec "$@"')
        self.assertIn("Install Rust", self.shell("SUDO_USER=ada .ci/just test", 1))
        for user, variables in [("ada", "SUDO_USER=ada"), ("root", "")]:
            cargo = f'#!/bin/sh\n[ "$RUSTUP_HOME" = "$HOME/{user}/.rustup" ] && echo cargo {RUST_VERSION}.0'
            self.write(f"{user}/.cargo/bin/cargo", cargo)
            message = self.shell(f"{variables} .ci/just test", 1)
            self.assertNotIn("Install Rust", message)
            self.shell(message.split("run: ")[1].splitlines()[0])
            self.assertTrue(self.calls("just|test"))
            self.assertEqual(bool(self.calls("sudo")), user != "root")

    def test_cgroup_memory_limit_counts(self) -> None:
        self.write("sys/fs/cgroup/memory.max", "max")
        self.shell(".ci/just demo")
        self.write("sys/fs/cgroup/memory.max", str(2 << 30))
        self.assertIn("2048 MiB", self.shell(".ci/just demo", 1))


class Container(MockedHost):
    def setUp(self) -> None:
        super().setUp()
        self.write("etc/os-release", UBUNTU)

    def test_checkout_cache_git_history_and_devices_are_shared(self) -> None:
        self.write("checkout/.git")
        self.mock("git", "echo /main/.git")
        self.shell("MACHINED_CONTAINER_BASE=mine .ci/just demo")
        self.assertIn("|--build-arg|BASE=mine|", self.calls("podman|build"))
        self.assertIn("|--privileged|--security-opt|label=disable|", self.calls("podman|create"))
        for path in [self.checkout, self.root / ".cache/machined", "/main/.git", "/dev"]:
            self.assertIn(f"|--volume|{path}:{path}|", self.calls("podman|create"))

    def test_arguments_build_variables_and_exit_status_are_passed(self) -> None:
        self.shell("EXEC_STATUS=7 MACHINED_CONTAINER=podman KUBERNETES_MINOR=1.36 .ci/just e2e 'a b'", 7)
        call = self.calls("podman|exec")
        self.assertTrue(call.endswith("|.ci/just|e2e|a b"), call)
        self.assertIn("|--env|KUBERNETES_MINOR|", call)
        self.assertNotRegex(call, "MACHINED_CONTAINER|EXEC_STATUS|--tty")

    def test_terminal_is_passed(self) -> None:
        ends = os.openpty()
        for end in ends:
            self.addCleanup(os.close, end)
        self.shell(".ci/container shell", terminal=ends[1])
        self.assertIn("|--tty|", self.calls("podman|exec"))

    def test_container_is_kept_until_removed_even_if_outdated(self) -> None:
        self.shell(".ci/just demo")
        self.assertEqual(self.shell(".ci/just test"), "")
        self.write("checkout/.devcontainer/Containerfile", "FROM other")
        self.assertIn("another image", self.shell(".ci/just test"))
        self.assertFalse(self.calls("podman|create") + self.calls("podman|rm"))
        self.shell(".ci/container remove")
        self.assertTrue(self.calls("podman|rm|--force|machined-"))

    def test_docker_is_used_without_podman_and_must_be_running(self) -> None:
        (self.root / "bin/podman").unlink()
        self.shell(".ci/just demo")
        self.assertTrue(self.calls("docker|exec"))
        self.mock("docker", "exit 1")
        self.assertIn("'docker info' failed", self.shell(".ci/just demo", 1))

    def test_proxies_and_rust_mirror_reach_build_and_exec_by_name(self) -> None:
        names = ["http_proxy", "HTTPS_PROXY", "no_proxy", "RUSTUP_DIST_SERVER"]
        variables = " ".join(f"{name}=secret" for name in names)
        for engine in ["docker", "podman"]:
            self.shell(f"{variables} MACHINED_CONTAINER={engine} .ci/just lint")
            for name in names:
                self.assertIn(f"|--build-arg|{name}|", self.calls(f"{engine}|build"))
                self.assertIn(f"|--env|{name}|", self.calls(f"{engine}|exec"))
            self.assertNotIn("secret", self.calls(engine))
            self.assertEqual("--http-proxy=false" in self.calls(f"{engine}|create"), engine == "podman")
        self.assertIn("ARG RUSTUP_DIST_SERVER\n", (REPOSITORY / ".devcontainer/Containerfile").read_text())

    def test_engine_that_has_the_container_is_preferred(self) -> None:
        self.shell("MACHINED_CONTAINER=docker .ci/just lint")
        for podman in [ENGINE, "exit 1"]:
            self.mock("podman", podman)
            for command, call in [("just lint", "exec"), ("container shell", "exec"), ("container remove", "rm")]:
                self.shell(f".ci/{command}")
                self.assertTrue(self.calls(f"docker|{call}"))

    def test_working_docker_is_suggested_if_podman_is_broken(self) -> None:
        self.mock("podman", "exit 1")
        self.assertIn("MACHINED_CONTAINER=docker", self.shell(".ci/just demo", 1))
        self.mock("docker", "exit 1")
        self.assertNotIn("MACHINED_CONTAINER=docker", self.shell(".ci/just demo", 1))

    def test_git_failure_creates_no_container(self) -> None:
        self.write("checkout/.git")
        self.mock("git", "exit 128")
        self.assertIn("safe.directory", self.shell(".ci/just lint", 1))
        self.assertFalse(self.calls("podman|create"))

    def test_keys_outside_the_mounts_are_refused(self) -> None:
        (self.checkout / "out").symlink_to(self.root)
        (self.root / "in").symlink_to(self.checkout)
        self.shell('RELEASE_KEYS=. SECUREBOOT_KEY="$HOME/.cache/machined/db.key" EXTENSION_KEY= .ci/just dist')
        for variable, path in [
            ("RELEASE_KEYS", "$PWD-keys"),
            ("SECUREBOOT_KEY", "../db.key"),
            ("SECUREBOOT_CERTIFICATE", "out/db.crt"),
            ("EXTENSION_KEY", "$HOME/in/key"),
        ]:
            self.assertRegex(self.shell(f'{variable}="{path}" .ci/just dist', 1), f"{variable}=.*outside.*mounted")
            self.assertFalse(self.calls("podman|exec"))

    def test_destination_of_a_dangling_target_link_is_created(self) -> None:
        destination = self.root / "disk/target"
        (self.checkout / "target").symlink_to(destination)
        self.shell(".ci/just lint")
        self.assertTrue(destination.is_dir())
        self.assertIn(f"|{destination}:{destination}|", self.calls("podman|create"))

    def test_bad_input_is_rejected(self) -> None:
        self.assertIn("not a container engine", self.shell("MACHINED_CONTAINER=none .ci/container shell", 1))
        for arguments in ["", "run", "remove all", "stop"]:
            self.assertIn("Usage:", self.shell(f".ci/container {arguments}", 2))
        self.assertIn("without a colon", self.shell('XDG_CACHE_HOME="$HOME/a:b" .ci/just demo', 1))

    def test_container_has_the_rust_version_of_the_workspace(self) -> None:
        self.assertIn(f"ARG RUST_VERSION={RUST_VERSION}.0\n", (REPOSITORY / ".devcontainer/Containerfile").read_text())
