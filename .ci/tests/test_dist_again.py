"""Tests that the reproducibility check gives the second build the same keys as the first."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

IMAGE = Path(__file__).resolve().parents[2] / "image"
# Replaces the hour-long build. Like the real one, it publishes the public keys and marks a build with throwaway keys.
MOCK_DIST = """#!/bin/bash
set -euo pipefail
cd "$(dirname "$0")/../.."
keys=$(image/release-keys.sh)
mkdir "$1"
cp "$keys"/{root.pem,keys.pem,keys.sig} "$1"
echo "commit $(git rev-parse HEAD)" >"$1/BUILDINFO"
[ -n "${RELEASE_KEYS:-}" ] || echo "throwaway key" >>"$1/BUILDINFO"
cd "$1"
sha256sum BUILDINFO root.pem keys.pem keys.sig >SHA256SUMS
openssl pkeyutl -sign -rawin -inkey "$keys/release.key" -in SHA256SUMS -out SHA256SUMS.sig
"""


class DistAgain(unittest.TestCase):
    def setUp(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.repository, self.release, self.cache = folder / "repository", folder / "release", folder / "cache"
        (self.repository / "image/dist").mkdir(parents=True)
        for name in ["architecture.sh", "architectures.tsv", "host.sh", "lib.sh", "release-keys.sh", "dist/again.sh"]:
            shutil.copy(IMAGE / name, self.repository / "image" / name)
        dist = self.repository / "image/dist/dist.sh"
        dist.write_text(MOCK_DIST)
        dist.chmod(0o755)
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "XDG_CACHE_HOME": str(self.cache)}
        self.succeed("git", "init")
        self.succeed("git", "add", ".")
        self.succeed("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-m", "test")

    def run_command(self, *command):
        return subprocess.run(
            command, cwd=self.repository, env=self.environment, capture_output=True, text=True, timeout=60, check=False
        )

    def succeed(self, *command):
        result = self.run_command(*command)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return result

    def build_with_keys_in(self, path):
        generated = self.succeed("image/release-keys.sh").stdout.strip()
        shutil.move(generated, self.repository / path)
        self.environment["RELEASE_KEYS"] = str(self.repository / path)
        self.succeed("image/dist/dist.sh", self.release)

    def test_build_with_throwaway_keys_is_reproduced(self):
        self.succeed("image/dist/dist.sh", self.release)
        self.assertIn("are identical", self.succeed("image/dist/again.sh", self.release).stderr)
        self.assertTrue((self.cache / "machined/release-keys/release.key").exists())

    def test_release_keys_may_be_a_relative_path(self):
        self.build_with_keys_in("keys")
        self.environment["RELEASE_KEYS"] = "keys"
        self.assertIn("are identical", self.succeed("image/dist/again.sh", self.release).stderr)

    def test_other_keys_are_refused_before_the_build(self):
        self.build_with_keys_in("keys")
        del self.environment["RELEASE_KEYS"]
        result = self.run_command("image/dist/again.sh", self.release)
        self.assertEqual(result.returncode, 1)
        self.assertIn("was signed with other keys", result.stderr)
        self.assertFalse((self.cache / "machined/again").exists())
