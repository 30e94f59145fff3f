//! Tests the `release` section.

use machine_config::Architecture;

use super::*;

const MACHINES: &str = "machines: {cp1: {role: controlplane, address: 192.0.2.11}}\n";

fn parse(release: &str) -> Result<Vec<ReleaseFileReference>, String> {
    let text = format!("{HEADER}release: {{version: 1.2.0, {release}}}\n{MACHINES}");
    let files = Files(BTreeMap::new());
    match ClusterDefinition::parse(Path::new("git/cluster.yaml"), text.as_bytes(), &files) {
        Ok(cluster) => Ok(cluster.release.unwrap().files),
        Err(problems) => Err(problems.iter().map(|one| one.error.to_string()).collect()),
    }
}

#[test]
fn release_has_one_file_or_one_for_each_architecture() {
    let single = parse("file: a.release").unwrap();
    assert_eq!((single.len(), single[0].architecture), (1, None));
    assert_eq!(single[0].field("file"), "release.file");

    let both =
        "files: {x86-64: {file: a.release}, arm64: {file: 'https://a.example/b', digest: abc}}";
    let both = parse(both).unwrap();
    assert_eq!(both[0].file, single[0].file);
    assert_eq!(
        both[1],
        ReleaseFileReference {
            architecture: Some(Architecture::Arm64),
            file: "https://a.example/b".into(),
            digest: Some("abc".to_owned()),
        }
    );
    assert_eq!(both[1].field("digest"), "release.files.arm64.digest");
}

#[test]
fn mistakes_in_release_files_are_refused_with_a_hint() {
    for (release, expected) in [
        ("files: {amd64: {file: a}}", "write x86-64"),
        ("files: {arm64: a}", "write arm64: {file: PATH}"),
        ("files: {arm64: {digest: abc}}", "required field is missing"),
        ("files: {arm64: {file: a, path: b}}", "unknown field"),
        (
            "files: {arm64: {file: 'https://a.example/b'}}",
            "set release.files.arm64.digest",
        ),
        ("files: {}", "has no release file"),
        ("file: a, files: {arm64: {file: b}}", "cannot be combined"),
        ("digest: abc", "required field is missing"),
    ] {
        let problems = parse(release).unwrap_err();
        assert!(problems.contains(expected), "{release}: {problems}");
    }
}
