//! Checks whether a running pod still matches its node. A restarted kubelet admits its pods again,
//! and fails those that do not match, regardless of any PodDisruptionBudget.

use std::collections::BTreeMap;

use serde_json::Value;

/// Whether a node satisfies the node selector and the required node affinity in a pod's `spec`.
pub fn pod_matches_node(spec: &Value, node: &str, labels: &BTreeMap<String, String>) -> bool {
    let label = |key: &str| labels.get(key).map(String::as_str);
    let matches_term = |term: &Value| {
        let (expressions, fields) = (
            items(&term["matchExpressions"]),
            items(&term["matchFields"]),
        );
        // An empty term matches no node. The only field that a term can name is `metadata.name`.
        expressions.len() + fields.len() > 0
            && expressions
                .iter()
                .all(|one| satisfies(one, one["key"].as_str().and_then(label)))
            && fields.iter().all(|one| satisfies(one, Some(node)))
    };
    let required =
        &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let mut selector = spec["nodeSelector"].as_object().into_iter().flatten();
    selector.all(|(key, value)| label(key.as_str()) == value.as_str())
        && (required.is_null()
            || items(&required["nodeSelectorTerms"])
                .iter()
                .any(matches_term))
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn satisfies(requirement: &Value, found: Option<&str>) -> bool {
    let values = &requirement["values"];
    let is_listed = items(values).iter().any(|value| value.as_str() == found);
    let number = |text: Option<&str>| text?.parse::<i64>().ok();
    let numbers = number(found).zip(number(values[0].as_str()));
    match requirement["operator"].as_str() {
        Some("In") => is_listed,
        Some("NotIn") => !is_listed,
        Some("Exists") => found.is_some(),
        Some("DoesNotExist") => found.is_none(),
        Some("Gt") => numbers.is_some_and(|(found, limit)| found > limit),
        Some("Lt") => numbers.is_some_and(|(found, limit)| found < limit),
        // An operator of a later Kubernetes version must not block a rotation.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fits(spec: &Value) -> bool {
        pod_matches_node(spec, "w1", &[("rack".to_owned(), "4".to_owned())].into())
    }

    fn fits_terms(terms: &Value) -> bool {
        fits(&json!({ "affinity": { "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms },
        } } }))
    }

    #[test]
    fn node_selector_needs_every_label() {
        assert!(fits(&json!({})));
        assert!(fits(&json!({ "nodeSelector": { "rack": "4" } })));
        assert!(!fits(
            &json!({ "nodeSelector": { "rack": "4", "gpu": "" } })
        ));
    }

    #[test]
    fn required_affinity_needs_one_matching_term() {
        for (key, operator, value, expected) in [
            ("rack", "In", "4", true),
            ("gpu", "In", "4", false),
            ("rack", "NotIn", "4", false),
            ("gpu", "NotIn", "4", true),
            ("gpu", "Exists", "", false),
            ("gpu", "DoesNotExist", "", true),
            ("rack", "Gt", "4", false),
            ("rack", "Lt", "10", true),
        ] {
            let test = json!({ "key": key, "operator": operator, "values": [value] });
            let terms = json!([{}, { "matchExpressions": [test] }]);
            assert_eq!(fits_terms(&terms), expected, "{terms}");
        }
        for name in ["w1", "w2"] {
            let test = json!({ "key": "metadata.name", "operator": "In", "values": [name] });
            assert_eq!(
                fits_terms(&json!([{ "matchFields": [test] }])),
                name == "w1"
            );
        }
    }
}
