//! Locates the upstream `e2e.test` binary and lists its conformance tests.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::{Deadline, peer_script, run_quietly};

/// The conformance suite for the Kubernetes version in the image.
#[derive(Debug)]
pub struct Suite {
    pub(super) folder: PathBuf,
    /// All conformance tests, in upstream's order.
    pub tests: Vec<Test>,
}

/// One conformance test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Test {
    /// The position in upstream's list, starting at 1.
    pub number: usize,
    /// The full test name.
    pub name: String,
}

impl Test {
    /// Returns whether the test needs exclusive use of the cluster.
    pub(super) fn is_serial(&self) -> bool {
        self.name.contains("[Serial]") || self.name.contains("[Disruptive]")
    }

    /// Returns the ginkgo focus pattern that selects this test.
    pub(super) fn pattern(&self) -> String {
        format!(r"\Q{}\E$", self.name)
    }
}

impl Suite {
    /// Loads the suite that the `just` recipe has built.
    pub fn load() -> anyhow::Result<Self> {
        let stdout_of = |program: &Path, word: &str, deadline: Deadline| {
            let ran = run_quietly(program, &[word], &[], &deadline)?;
            ensure!(ran.code == 0, "{}: {}", program.display(), ran.stderr);
            Ok(ran.stdout)
        };
        let built = Deadline::new(60, "components.sh to locate the conformance suite");
        let folder = stdout_of(&peer_script("../components.sh"), "conformance", built)?;
        let folder = PathBuf::from(folder.trim_end());
        let version = std::fs::read_to_string(folder.join("VERSION"))?;
        let (version, image) = (version.trim(), std::env::var("KUBERNETES_VERSION"));
        let image = image.context("KUBERNETES_VERSION is not set: run the tests with `just`")?;
        let minor = |version: &str| version.split('.').nth(1).map(str::to_owned);
        ensure!(
            minor(version) == minor(&image),
            "the conformance suite is for Kubernetes {version}, but the image has {image}: see image/components/conformance/go.mod"
        );
        let listed = Deadline::new(60, "the suite to list its tests");
        let listed = stdout_of(&folder.join("e2e.test"), "--list-conformance-tests", listed)?;
        let listed: Vec<Value> = serde_saphyr::from_str(&listed)?;
        let test = |(entry, number): (&Value, usize)| {
            let name = entry["codename"]
                .as_str()
                .context("a listed test has no codename");
            name.map(str::to_owned).map(|name| Test { number, name })
        };
        let tests = listed.iter().zip(1..).map(test).collect::<Result<_, _>>()?;
        Ok(Self { folder, tests })
    }

    /// Returns the tests that use only the API and need no running pod.
    pub fn without_pods(&self) -> anyhow::Result<Vec<Test>> {
        self.matching(include_str!("no-pods.txt").lines())
    }

    /// Returns the tests whose name contains one of the substrings. Fails if a substring matches no
    /// test.
    pub fn matching<'a>(
        &self,
        substrings: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<Vec<Test>> {
        let mut found = Vec::new();
        for substring in substrings {
            let before = found.len();
            let tests = self
                .tests
                .iter()
                .filter(|test| test.name.contains(substring));
            found.extend(tests.cloned());
            ensure!(
                found.len() > before,
                "no conformance test has {substring:?} in its name; `{} --list-conformance-tests` shows them",
                self.folder.join("e2e.test").display()
            );
        }
        found.sort_by_key(|test| test.number);
        found.dedup();
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_filter_selects_each_test_once_and_fails_without_a_match() {
        let names = ["DNS for pods", "DNS for services", "Subpath"];
        let tests = names.iter().zip(1..).map(|(name, number)| Test {
            number,
            name: (*name).to_owned(),
        });
        let suite = Suite {
            folder: PathBuf::new(),
            tests: tests.collect(),
        };
        assert_eq!(suite.matching([""]).unwrap(), suite.tests);
        assert_eq!(
            suite.matching(["services", "DNS"]).unwrap(),
            suite.tests[..2]
        );
        let error = suite.matching(["DNS", "subpath"]).unwrap_err().to_string();
        assert!(error.contains("\"subpath\""), "{error}");
    }
}
