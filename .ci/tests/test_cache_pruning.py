"""Tests that pruning the build cache deletes old images, but none that is in use."""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

LIBRARY = Path(__file__).resolve().parents[2] / "image/lib.sh"


class CachePruning(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve() / "my home"
        self.images = self.home / ".cache/machined/image"
        for age, name in enumerate(["new", "old", "older", "oldest", ".unfinished"]):
            (self.images / name).mkdir(parents=True)
            os.utime(self.images / name, (1000 - age, 1000 - age))

    def prune(self, **variables):
        subprocess.run(
            ["bash", "-euo", "pipefail", "-c", '. "$0"; keep_newest 1 "$cache_root/image"', LIBRARY],
            env={"PATH": os.environ["PATH"], "HOME": self.home, **variables},
            check=True,
            timeout=60,
        )
        return {path.name for path in self.images.iterdir()} - {".unfinished"}

    def add_cluster(self, name, record, state=".local/state"):
        folder = self.home / state / "machinectl/clusters" / name
        folder.mkdir(parents=True)
        (folder / "cluster.json").write_text(record)

    def record_for(self, image):
        return json.dumps({"boots": {"image": str(self.images / image)}})

    def test_old_images_are_deleted_and_unfinished_builds_are_kept(self):
        self.assertEqual(self.prune(), {"new"})
        self.assertTrue((self.images / ".unfinished").exists())

    def test_current_image_is_kept(self):
        (self.images.parent / "current-image").symlink_to(self.images / "older")
        self.assertEqual(self.prune(), {"new", "older"})

    def test_images_of_local_clusters_are_kept_even_if_another_record_is_damaged(self):
        self.add_cluster("a", "{")
        self.add_cluster("b", self.record_for("older"))
        self.add_cluster("c", self.record_for("oldest"))
        self.assertEqual(self.prune(), {"new", "older", "oldest"})

    def test_images_of_the_demo_clusters_are_kept(self):
        self.add_cluster("demo", self.record_for("old"), state=".local/state/machined-demo")
        self.add_cluster("ha", self.record_for("oldest"), state=".local/state/machined-demo-ha")
        self.assertEqual(self.prune(), {"new", "old", "oldest"})

    def test_cluster_in_another_state_directory_keeps_its_image(self):
        self.add_cluster("a", self.record_for("old"), state="state")
        self.assertEqual(self.prune(XDG_STATE_HOME=self.home / "state"), {"new", "old"})

    def test_image_is_kept_if_the_cache_is_reached_through_a_symbolic_link(self):
        (self.home / "link").symlink_to(self.home / ".cache")
        self.add_cluster("a", self.record_for("old"))
        self.assertEqual(self.prune(XDG_CACHE_HOME=self.home / "link"), {"new", "old"})
