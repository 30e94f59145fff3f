//! Tests contexts that follow a cluster file, and the warning about changes that `apply` reverts.

use super::*;

const REPLACEMENT: &str = "  cp1: {role: controlplane, address: 192.0.2.11, state: gone}
  cp2: {role: controlplane, address: 192.0.2.12}";

impl Repository {
    fn edit(&self, old: &str, new: &str) {
        let text = std::fs::read_to_string(self.path("cluster.yaml")).unwrap();
        assert!(text.contains(old), "{text}");
        self.write("cluster.yaml", text.replace(old, new));
    }

    fn replace_control_plane(&self) {
        self.edit(
            "  cp1: {role: controlplane, address: 192.0.2.11}",
            REPLACEMENT,
        );
    }

    /// Returns the names of the current context's nodes, and the warnings.
    fn nodes(&self) -> (String, String) {
        let (out, err) = self.run("context show -o json", 0);
        let context: Value = serde_json::from_str(&out).unwrap();
        let nodes = context["nodes"].as_array().unwrap().iter();
        let names: Vec<_> = nodes.map(|node| node["name"].as_str().unwrap()).collect();
        (names.join(" "), err)
    }
}

#[test]
fn commands_contact_the_machines_that_the_file_lists_now() {
    let repo = Repository::new();
    repo.run("context add any-name -f cluster.yaml", 0);
    repo.replace_control_plane();
    repo.serve("cp2", "192.0.2.12", FakeMode::Configured);
    repo.serve("w1", "192.0.2.21", FakeMode::Configured);
    // No command needs the key, the secrets or the included files for this.
    for name in ["key", "secrets.age", "patches/all.yaml"] {
        std::fs::remove_file(repo.path(name)).unwrap();
    }
    let (out, err) = repo.run("status", 0);
    assert!(out.contains("cp2") && !out.contains("cp1"), "{out}{err}");
    assert_eq!(repo.nodes(), ("cp2 w1".to_owned(), String::new()));

    repo.edit("{role: worker,", "{role: worker, state: removed,");
    assert_eq!(repo.nodes().0, "cp2");
    assert!(repo.run("status -n w1", 0).0.contains("w1"));
}

#[test]
fn unusable_file_gives_a_warning_and_the_saved_nodes() {
    let repo = Repository::new();
    repo.run("context add home -f cluster.yaml", 0);
    repo.replace_control_plane();
    let expect = |reason: &str| {
        let (nodes, err) = repo.nodes();
        assert!(nodes == "cp1 w1" && err.contains(reason), "{nodes}\n{err}");
    };
    repo.edit("name: home", "name: staging");
    expect("describes the cluster staging");
    repo.edit("192.0.2.21", "192.0.2.21/24");
    expect("machinectl validate");
    repo.edit("machines:", "<<<<<<< HEAD\nmachines:");
    expect("machinectl validate");
    std::fs::remove_file(repo.path("cluster.yaml")).unwrap();
    expect("does not exist");
}

#[test]
fn renewal_keeps_following_the_file_but_named_nodes_and_stdin_do_not() {
    for (args, expected) in [
        ("--secrets secrets.age", "cp2 w1"),
        ("-f cluster.yaml -n w1=192.0.2.21", "w1"),
        ("-f -", "cp1 w1"),
    ] {
        let repo = Repository::new();
        repo.run("context add home -f cluster.yaml", 0);
        repo.run_with_input(&format!("context add home {args}"), CLUSTER.as_bytes(), 0);
        repo.replace_control_plane();
        assert_eq!(repo.nodes(), (expected.to_owned(), String::new()), "{args}");
    }
}

#[test]
fn contexts_file_stays_readable_for_earlier_releases() {
    let repo = Repository::new();
    repo.run("context add home -f cluster.yaml", 0);
    let path = repo.path(".config/machinectl/config.yaml");
    let file: Value = serde_saphyr::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    let fields: Vec<_> = file["contexts"][0].as_object().unwrap().keys().collect();
    assert_eq!(fields, ["name", "nodes", "ca", "certificate", "key"]);

    std::fs::write(path.with_added_extension("sources.json"), "{").unwrap();
    let (nodes, err) = repo.nodes();
    assert!(nodes == "cp1 w1" && err.contains("sources.json"), "{err}");
}

#[test]
fn config_changes_warn_only_on_a_machine_that_apply_manages() {
    let repo = Repository::new();
    let machine = repo.serve("w1", "192.0.2.21", FakeMode::Configured);
    let config = repo.run("render cluster.yaml --machine-config w1", 0).0;
    repo.write("w1.yaml", config);
    let warns = || {
        [
            "apply-config -f w1.yaml --secrets secrets.age",
            "config rollback 1 -n w1",
        ]
        .map(|args| {
            repo.run(args, 0)
                .1
                .contains("the next machinectl apply reverts")
        })
    };
    let file = std::fs::read(repo.path("cluster.yaml")).unwrap();
    repo.run_with_input("context add home -f -", &file, 0);
    assert_eq!(warns(), [false; 2]);
    *machine.config_author.lock().unwrap() = "ci via apply".to_owned();
    assert_eq!(warns(), [true; 2]);
    // Enrolment by code records no user.
    machine.config_author.lock().unwrap().clear();
    repo.run("context add home -f cluster.yaml", 0);
    assert_eq!(warns(), [true; 2]);
}

#[test]
fn disruptive_command_needs_a_name_although_the_file_now_has_one_machine() {
    for new in [
        "  w1: {role: worker, address: 192.0.2.21, state: removed}\n",
        "",
    ] {
        let repo = Repository::new();
        repo.serve("cp1", "192.0.2.11", FakeMode::Configured);
        repo.run("context add home -f cluster.yaml", 0);
        repo.edit("  w1: {role: worker, address: 192.0.2.21}\n", new);
        for args in ["reset --force --yes", "shutdown", "reboot", "bootstrap"] {
            assert!(repo.run(args, 2).1.contains("-n NAME"), "{args}");
        }
    }
}

#[test]
fn prometheus_files_list_an_added_machine() {
    let repo = Repository::new();
    repo.run("context add home -f cluster.yaml", 0);
    repo.replace_control_plane();
    repo.run("gen prometheus --secrets secrets.age -o monitoring", 0);
    let files = std::fs::read_dir(repo.path("monitoring")).unwrap();
    let text: String = files
        .map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap())
        .collect();
    assert!(text.contains("192.0.2.12") && !text.contains("192.0.2.11"));
}

#[test]
fn nodes_that_an_earlier_release_has_saved_replace_the_file() {
    let repo = Repository::new();
    repo.run("context add home -f cluster.yaml", 0);
    let name = ".config/machinectl/config.yaml";
    let text = std::fs::read_to_string(repo.path(name)).unwrap();
    repo.write(name, text.replace("name: w1", "name: w9"));
    let (nodes, err) = repo.nodes();
    assert!(
        nodes == "cp1 w9" && err.contains("no longer follows"),
        "{err}"
    );
}

#[test]
fn context_follows_a_symbolic_link_to_the_next_checkout() {
    let repo = Repository::new();
    let link = repo.path("current");
    std::os::unix::fs::symlink(repo.dir.path(), &link).unwrap();
    let mut add = at_home(repo.dir.path());
    add.env("PWD", &link)
        .env("MACHINECTL_IDENTITY", "key")
        .args(["context", "add", "home", "-f", "cluster.yaml"]);
    assert_eq!(run_and_capture(&mut add).0, 0);
    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink("patches", &link).unwrap();
    repo.write("patches/cluster.yaml", CLUSTER.replace("w1", "w2"));
    assert_eq!(repo.nodes().0, "cp1 w2");
}
