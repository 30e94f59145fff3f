//! Compares all rendered files with golden files, byte for byte.
//!
//! Each directory in `tests/golden` holds a `config.yaml` and the files rendered from it. `UPDATE=1
//! cargo nextest run -p machine-plan` regenerates them. Review the diff before you commit it,
//! because every node of that version will get the change.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests read goldens and may panic"
)]

mod support;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use machine_plan::render::to_yaml;

fn goldens() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// Reads all files below a directory into `found`, keyed by relative path.
fn read_tree(folder: &Path, below: &Path, found: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(folder.join(below)).unwrap() {
        let entry = entry.unwrap();
        let path = below.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            read_tree(folder, &path, found);
        } else {
            let text = std::fs::read_to_string(entry.path()).unwrap();
            found.insert(path.display().to_string(), text);
        }
    }
}

fn rendered(config_text: &str) -> BTreeMap<String, String> {
    let config = support::config(config_text);
    let mut tree = BTreeMap::from([("config.yaml".to_owned(), config_text.to_owned())]);
    let mut modes = String::new();
    for file in support::files(&config) {
        writeln!(modes, "{:04o} {}", file.mode, file.path).unwrap();
        let previous = tree.insert(
            format!("root{}", file.path),
            file.content.expose().to_owned(),
        );
        assert!(previous.is_none(), "{} is rendered twice", file.path);
    }
    tree.insert("modes.txt".to_owned(), modes);
    if config.role().is_control_plane() {
        let objects = support::objects(&config);
        let documents: Vec<String> = objects.iter().map(to_yaml).collect();
        tree.insert("objects.yaml".to_owned(), documents.join("---\n"));
        let marks = machine_plan::render::desired_node_metadata(&config, &Default::default());
        tree.insert("marks.txt".to_owned(), format!("{marks:#?}\n"));
    }
    tree
}

#[test]
fn rendered_files_match_golden_files() {
    let update = std::env::var_os("UPDATE").is_some();
    let mut differences = String::new();
    let mut cases = 0;
    for entry in std::fs::read_dir(goldens()).unwrap() {
        let folder = entry.unwrap().path();
        let config = std::fs::read_to_string(folder.join("config.yaml")).unwrap();
        let rendered = rendered(&config);
        cases += 1;
        if update {
            write(&folder, &rendered);
            continue;
        }
        let mut golden = BTreeMap::new();
        read_tree(&folder, Path::new(""), &mut golden);
        let case = folder.file_name().unwrap().display();
        for path in golden
            .keys()
            .chain(rendered.keys().filter(|path| !golden.contains_key(*path)))
        {
            let (old, new) = (golden.get(path), rendered.get(path));
            if old != new {
                writeln!(
                    differences,
                    "== {case}/{path}\n{}",
                    first_difference(old, new)
                )
                .unwrap();
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{differences}\nrun with UPDATE=1 to accept the new output"
    );
    assert!(cases >= 8, "golden directories are missing");
}

fn first_difference(old: Option<&String>, new: Option<&String>) -> String {
    let (Some(old), Some(new)) = (old, new) else {
        return if old.is_some() {
            "the file is no longer rendered"
        } else {
            "the file is new"
        }
        .to_owned();
    };
    let lines = old.lines().zip(new.lines()).enumerate();
    match lines.into_iter().find(|(_, (old, new))| old != new) {
        Some((number, (old, new))) => format!("line {}:\n- {old}\n+ {new}", number + 1),
        None => "the files differ only in length".to_owned(),
    }
}

fn write(folder: &Path, rendered: &BTreeMap<String, String>) {
    let stale = folder.join("root");
    if stale.exists() {
        std::fs::remove_dir_all(&stale).unwrap();
    }
    for (path, text) in rendered {
        let path = folder.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
}
