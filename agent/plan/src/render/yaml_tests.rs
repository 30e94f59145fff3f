//! Tests the layout of rendered YAML, and reads it back with an independent parser.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::to_yaml;

#[test]
fn renders_block_style_yaml_with_minimal_quoting() {
    let pod = json!({
        "kind": "Pod",
        "metadata": { "name": "etcd", "labels": { "tier": "control-plane" }, "empty": {} },
        "spec": { "containers": [{ "command": ["etcd", "--name=cp1"], "count": 1 }], "none": [] },
        "text": "one\n  two\n",
        "version": "1.20",
        "truth": "no",
    });
    let expected = "\
kind: Pod
metadata:
  name: etcd
  labels:
    tier: control-plane
  empty: {}
spec:
  containers:
  - command:
    - etcd
    - --name=cp1
    count: 1
  none: []
text: |
  one
    two
version: \"1.20\"
truth: \"no\"
";
    assert_eq!(to_yaml(&pod), expected);
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        any::<String>().prop_map(Value::from),
        "[a-z:# \n'\"|>-]{0,12}".prop_map(Value::from),
        "[0-9eE+._:x-]{1,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 32, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
            prop::collection::btree_map("[ -~\n]{0,8}", inner, 0..5)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn rendered_yaml_parses_back_to_the_same_value(value in any_json()) {
        let text = to_yaml(&value);
        let read: Value = serde_saphyr::from_str(&text)
            .map_err(|error| TestCaseError::fail(format!("{error}\n{text}")))?;
        prop_assert_eq!(read, value, "{}", text);
    }
}
