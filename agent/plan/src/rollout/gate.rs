//! What objects of the cluster have to say before a machine begins: that storage has its copies again, for one.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

const LONGEST: usize = 500;

/// Characters of a value that are quoted.
const QUOTED: usize = 60;

/// `RESOURCE[.GROUP][/NAME] [-n NAMESPACE] [-l SELECTOR] TEST`, in the words of `kubectl wait`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Gate {
    text: String,
    /// As kubectl takes it: plural, singular, kind or short name, in lower case.
    pub resource: String,
    /// None: whichever has it.
    pub group: Option<String>,
    /// None: all of them.
    pub name: Option<String>,
    /// None: all of them.
    pub namespace: Option<String>,
    /// Of labels.
    pub selector: Option<String>,
    what: What,
    /// Whether it has to be one of the values, or none of them.
    equals: bool,
    values: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum What {
    /// Its status.
    Condition(String),
    Field(Vec<String>),
}

impl Gate {
    /// Why this object does not pass. One that lacks what is asked for never does: else a slip would open the gate.
    pub fn fails(&self, object: &Value) -> Option<String> {
        let (what, found) = match &self.what {
            What::Field(path) => (
                format!(".{}", path.join(".")),
                path.iter().try_fold(object, |value, key| value.get(key)),
            ),
            What::Condition(kind) => {
                let mut all = object["status"]["conditions"]
                    .as_array()
                    .into_iter()
                    .flatten();
                let found = all.find(|one| {
                    one["type"]
                        .as_str()
                        .is_some_and(|is| is.eq_ignore_ascii_case(kind))
                });
                (format!("condition {kind}"), found.map(|one| &one["status"]))
            }
        };
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let named = format!("{}/{name}", self.resource);
        let is = match found {
            Some(Value::String(text)) => text.clone(),
            Some(plain @ (Value::Bool(_) | Value::Number(_))) => plain.to_string(),
            Some(Value::Array(_) | Value::Object(_)) => {
                return Some(format!("{named}: {what} is no single value"));
            }
            Some(Value::Null) | None => return Some(format!("{named} has no {what}")),
        };
        let listed = self
            .values
            .iter()
            .any(|value| value.eq_ignore_ascii_case(&is));
        let is: String = is.chars().take(QUOTED).collect();
        (listed != self.equals).then(|| format!("{named}: {what} is {is:?}"))
    }
}

impl FromStr for Gate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        read(text).map_err(|why| {
            format!("{why}: write it like 'cephclusters -n rook-ceph .status.ceph.health=HEALTH_OK' or 'deployment/web -n shop condition=Available'")
        })
    }
}

fn read(text: &str) -> Result<Gate, String> {
    if text.len() > LONGEST {
        return Err(format!("it is longer than {LONGEST} bytes"));
    }
    let plain = text.replace(['\'', '"'], "");
    let mut words = plain.split_whitespace();
    let (mut namespace, mut selector, mut test, mut names) = (None, None, None, Vec::new());
    while let Some(word) = words.next() {
        let (flag, given) = match word.split_once('=') {
            Some((flag, value)) if word.starts_with('-') => (flag, Some(value)),
            _ => (word, None),
        };
        let mut value = || {
            given
                .or_else(|| words.next())
                .ok_or_else(|| format!("{flag} lacks its value"))
        };
        let (place, value) = match flag {
            "-n" | "--namespace" => (&mut namespace, value()?),
            "-l" | "--selector" => (&mut selector, value()?),
            "--for" => (&mut test, value()?),
            "-A" | "--all" | "--all-namespaces" => continue,
            _ if word.starts_with('-') => {
                return Err(format!("{flag:?} is none of -n, -l and --for"));
            }
            _ if word.contains('=') => (&mut test, word),
            _ => {
                names.extend(word.split('/'));
                continue;
            }
        };
        if place.replace(value).is_some() {
            return Err(format!("{word:?} says a second time what is said already"));
        }
    }
    let (kind, name) = match names[..] {
        [kind] => (kind, None),
        [kind, name] => (kind, Some(name)),
        _ => return Err("it takes one resource, and perhaps an object's name".to_owned()),
    };
    let fits = |word: &&str| {
        word.starts_with(char::is_alphanumeric)
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c))
    };
    if let Some(word) = [kind]
        .into_iter()
        .chain(name)
        .chain(namespace)
        .find(|word| !fits(word))
    {
        return Err(format!("{word:?} is no name in Kubernetes"));
    }
    let kind = kind.to_ascii_lowercase();
    let (resource, group) = kind
        .split_once('.')
        .map_or((kind.as_str(), None), |(resource, group)| {
            (resource, Some(group))
        });
    // Readers are told what was found.
    if matches!(resource, "secret" | "secrets") {
        return Err("it does not read Secrets".to_owned());
    }
    let (what, equals, values) = tested(test.ok_or("it does not say what has to hold")?)?;
    Ok(Gate {
        text: text.split_whitespace().collect::<Vec<_>>().join(" "),
        resource: resource.to_owned(),
        group: group.map(str::to_owned),
        name: name.map(str::to_owned),
        namespace: namespace.map(str::to_owned),
        selector: selector.map(str::to_owned),
        what,
        equals,
        values,
    })
}

fn tested(test: &str) -> Result<(What, bool, Vec<String>), String> {
    let condition = test.strip_prefix("condition=");
    let rest = condition
        .or_else(|| test.strip_prefix("jsonpath="))
        .unwrap_or(test);
    let (left, values) = rest
        .split_once('=')
        .unwrap_or((rest, if condition.is_some() { "True" } else { "" }));
    let (left, equals) = left
        .strip_suffix('!')
        .map_or((left, true), |left| (left, false));
    let values: Vec<_> = values
        .trim_start_matches('=')
        .split(',')
        .map(str::to_owned)
        .collect();
    let path: Vec<_> = left
        .trim_matches(['{', '}'])
        .trim_start_matches('.')
        .split('.')
        .map(str::to_owned)
        .collect();
    let key = |key: &String| {
        !key.is_empty()
            && key
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_/".contains(c))
    };
    match condition {
        _ if values.iter().any(String::is_empty) => Err(format!("{test:?} lacks a value")),
        _ if !path.iter().all(key) => Err(format!(
            "{left:?} is no field: lists and filters are not read"
        )),
        Some(_) => Ok((What::Condition(left.to_owned()), equals, values)),
        None => Ok((What::Field(path), equals, values)),
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn it_is_read_as_kubectl_reads_it() {
        let short: Gate =
            "CephCluster.ceph.rook.io/main -n rook -l a=b,c!=d .status.ceph.health=HEALTH_OK"
                .parse()
                .unwrap();
        let parts = |gate: &Gate| {
            [&gate.group, &gate.name, &gate.namespace, &gate.selector]
                .map(|part| part.clone().unwrap())
        };
        assert_eq!(parts(&short), ["ceph.rook.io", "main", "rook", "a=b,c!=d"]);
        let long = "--for=jsonpath='{.status.ceph.health}'=HEALTH_OK --namespace=rook cephcluster.ceph.rook.io main --selector a=b,c!=d";
        let long: Gate = long.parse().unwrap();
        assert_eq!(
            Gate {
                text: short.text.clone(),
                ..long
            },
            short
        );
    }

    #[test]
    fn what_is_missing_opens_no_gate() {
        let volume = json!({
            "metadata": { "name": "pvc-1" },
            "status": { "robustness": "degraded", "copies": 2, "conditions": [{ "type": "Scheduled", "status": "True" }] },
        });
        for (test, fails) in [
            (
                ".status.robustness=healthy,unknown",
                Some("volumes/pvc-1: .status.robustness is \"degraded\""),
            ),
            (
                ".status.robustness!=degraded,faulted",
                Some("volumes/pvc-1: .status.robustness is \"degraded\""),
            ),
            (".status.robustness!=faulted", None),
            (
                ".status.robustnes!=faulted",
                Some("volumes/pvc-1 has no .status.robustnes"),
            ),
            (
                ".status!=faulted",
                Some("volumes/pvc-1: .status is no single value"),
            ),
            ("status.copies==2", None),
            ("condition=scheduled", None),
            (
                "condition=Scheduled=false",
                Some("volumes/pvc-1: condition Scheduled is \"True\""),
            ),
            (
                "condition=Ready=False",
                Some("volumes/pvc-1 has no condition Ready"),
            ),
        ] {
            let gate: Gate = format!("volumes {test}").parse().unwrap();
            assert_eq!(gate.fails(&volume).as_deref(), fails, "{test}");
        }
    }

    #[test]
    fn what_is_wrong_with_a_gate_is_named() {
        for (text, why) in [
            ("", "one resource"),
            ("volumes", "what has to hold"),
            ("volumes .a=b .c=d", "second time"),
            ("volumes .a=b -n", "lacks its value"),
            ("volumes .a=b --timeout=5m", "none of"),
            ("volumes .a=", "lacks a value"),
            ("volumes jsonpath={.a}", "lacks a value"),
            ("volumes .a[0].b=c", "lists and filters"),
            ("volumes -n ../x .a=b", "no name"),
            ("volumes/ .a=b", "no name"),
            ("Secrets/key .data.key=x", "Secrets"),
        ] {
            let told = text.parse::<Gate>().unwrap_err();
            assert!(told.contains(why), "{text}: {told}");
        }
    }
}
