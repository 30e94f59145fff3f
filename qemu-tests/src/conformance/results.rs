//! Stores each test's result as files: `passed/017.log` with `passed/017.xml`, or `failed/017.log`.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::suite::Test;
use crate::put;

/// The results directory for one image.
#[derive(Debug)]
pub struct Results(PathBuf);

impl Results {
    /// Opens the results in `folder`, and creates the directories if they are missing.
    pub fn open(folder: &Path) -> anyhow::Result<Self> {
        for part in ["passed", "failed", "running"] {
            let part = folder.join(part);
            std::fs::create_dir_all(&part).with_context(|| format!("create {}", part.display()))?;
        }
        Ok(Self(folder.to_owned()))
    }

    pub(super) fn file(&self, part: &str, test: &Test, kind: &str) -> PathBuf {
        self.0.join(format!("{part}/{:03}.{kind}", test.number))
    }

    /// Returns whether the test has passed. A result file that a power cut truncated does not
    /// count.
    pub fn has_passed(&self, test: &Test) -> bool {
        let case = std::fs::read_to_string(self.file("passed", test, "xml"));
        case.is_ok_and(|case| passed_case(&case).is_some())
    }

    fn has_failed(&self, test: &Test) -> bool {
        self.file("failed", test, "log").exists()
    }

    /// Stores a test's result and returns whether it passed. It passed if its process succeeded and
    /// its report shows that it ran.
    pub(super) fn record(&self, test: &Test, log: &str, exited_ok: bool) -> anyhow::Result<bool> {
        let path = self.file("running", test, "xml");
        let report = std::fs::read_to_string(&path).unwrap_or_default();
        let Some(case) = passed_case(&report).filter(|_| exited_ok) else {
            let _ = std::fs::remove_file(&path);
            return put(&self.file("failed", test, "log"), log).map(|()| false);
        };
        put(&self.file("passed", test, "log"), log)?;
        put(&path, case)?;
        // The rename is atomic, so an interruption cannot leave a partial pass.
        std::fs::rename(&path, self.file("passed", test, "xml"))?;
        Ok(true)
    }

    /// Writes `e2e.log` and `junit_01.xml` for these tests, and returns the summary at the end of
    /// the log. The summary lists a failure even if the test passed later.
    pub fn report(&self, tests: &[Test]) -> anyhow::Result<String> {
        let (mut log, mut cases, mut summary) = (String::new(), String::new(), String::new());
        let (mut passed, mut failed) = (0, 0);
        for test in tests {
            let read = |part, kind| std::fs::read_to_string(self.file(part, test, kind));
            let (name, failure) = (&test.name, self.file("failed", test, "log"));
            if self.has_passed(test) {
                passed += 1;
                log += &read("passed", "log")?;
                writeln!(cases, "{}", read("passed", "xml")?)?;
                if self.has_failed(test) {
                    writeln!(summary, "failed before: {name}\n  {}", failure.display())?;
                }
            } else if self.has_failed(test) {
                failed += 1;
                log += &read("failed", "log")?;
                writeln!(summary, "failed: {name}\n  {}", failure.display())?;
                cases += &other_case(test, "failed", "failure");
            } else {
                cases += &other_case(test, "skipped", "skipped");
            }
        }
        let (all, skipped) = (tests.len(), tests.len() - passed - failed);
        writeln!(
            summary,
            "{passed} of {all} passed, {failed} failed, {skipped} not run: e2e.log and junit_01.xml are in {}",
            self.0.display()
        )?;
        put(&self.0.join("e2e.log"), &(log + &summary))?;
        let junit = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites tests=\"{all}\" failures=\"{failed}\">\n\
             <testsuite name=\"Kubernetes e2e suite\" tests=\"{all}\" failures=\"{failed}\" skipped=\"{skipped}\">\n\
             {cases}</testsuite>\n</testsuites>\n"
        );
        put(&self.0.join("junit_01.xml"), &junit)?;
        Ok(summary)
    }
}

/// Returns the test case from a ginkgo report if exactly one test ran and it passed. The report
/// lists all other tests as skipped.
fn passed_case(report: &str) -> Option<&str> {
    const END: &str = "</testcase>";
    let cases = report.match_indices("<testcase name=\"[It] ");
    let mut ran = cases.filter_map(|(at, _)| {
        let case = &report[at..];
        let case = &case[..case.find(END)? + END.len()];
        let (tag, _) = case.split_once('>')?;
        (!tag.contains(" status=\"skipped\"")).then(|| (case, tag.contains(" status=\"passed\"")))
    });
    match (ran.next(), ran.next()) {
        (Some((case, true)), None) => Some(case),
        _ => None,
    }
}

fn other_case(test: &Test, status: &str, element: &str) -> String {
    let name = test.name.replace('&', "&amp;").replace('<', "&lt;");
    let name = name.replace('"', "&quot;");
    format!("<testcase name=\"[It] {name}\" status=\"{status}\"><{element}/></testcase>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case(name: &str, status: &str) -> String {
        format!("<testcase name=\"{name}\" status=\"{status}\" time=\"1\"></testcase>")
    }

    fn test(number: usize, name: &str) -> Test {
        let name = name.to_owned();
        Test { number, name }
    }

    #[test]
    fn ginkgo_report_counts_as_pass_only_with_exactly_one_passed_test() {
        let around = case("[SynchronizedBeforeSuite]", "passed") + &case("[It] a", "skipped");
        let passed = case("[It] b", "passed");
        assert_eq!(passed_case(&(around.clone() + &passed)), Some(&*passed));
        assert_eq!(passed_case(&around), None, "skipped");
        assert_eq!(
            passed_case(&passed.repeat(2)),
            None,
            "two tests with the same name"
        );
        assert_eq!(passed_case(&case("[It] b", "timedout")), None);
        assert_eq!(passed_case(&passed[..passed.len() - 1]), None, "cut");
    }

    #[test]
    fn results_persist_across_runs_and_report_earlier_failures() {
        let folder = tempfile::tempdir().unwrap();
        let tests = [test(1, "a"), test(2, "b"), test(3, "<c> & \"d\"")];
        let finish = |test: &Test, exited_ok: bool| {
            let results = Results::open(folder.path()).unwrap();
            let report = case(&format!("[It] {}", test.name), "passed");
            put(&results.file("running", test, "xml"), &report).unwrap();
            results.record(test, "its log\n", exited_ok).unwrap()
        };
        assert!(finish(&tests[0], true));
        assert!(!finish(&tests[1], false));

        let results = Results::open(folder.path()).unwrap();
        let passed = tests.each_ref().map(|test| results.has_passed(test));
        assert_eq!(passed, [true, false, false]);
        let summary = results.report(&tests).unwrap();
        assert!(summary.contains("1 of 3 passed, 1 failed, 1 not run"));
        let junit = std::fs::read_to_string(folder.path().join("junit_01.xml")).unwrap();
        assert!(junit.contains("[It] &lt;c> &amp; &quot;d&quot;\" status=\"skipped\""));

        assert!(finish(&tests[1], true));
        let summary = results.report(&tests).unwrap();
        assert!(summary.starts_with("failed before: b\n"), "{summary}");
        assert!(summary.contains("2 of 3 passed, 0 failed"), "{summary}");

        put(&results.file("passed", &tests[0], "xml"), "").unwrap();
        assert!(!results.has_passed(&tests[0]), "torn");
    }
}
