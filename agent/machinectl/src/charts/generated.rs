//! Finds the values that a chart generates at random, and replaces them with the values in use.
//!
//! A word or PEM block is generated if it differs between two renderings with the same input. Only
//! those parts of a field are kept, so a URL keeps its password when its host changes.

use std::collections::BTreeMap;
use std::time::SystemTime;

use data_encoding::BASE64;
use machine_config::ValueError;
use machine_plan::formats::digest::digest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::certificates;
use super::record::{Chart, ChartContent, ChartObject};

pub(super) const PEM_START: &str = "-----BEGIN ";

/// Maps each newly generated part to the text that replaces it.
pub(super) type Replacements = BTreeMap<String, String>;

/// A field's text, split into fixed and generated parts.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct GeneratedField {
    is_base64: bool,
    /// Whether the renderings had nothing in common, so that the whole text is one part.
    is_opaque: bool,
    parts: Vec<String>,
    /// The indexes of the generated parts.
    random: Vec<usize>,
}

/// Gives `content` the generated values of `old`. `second` is another rendering of `content`.
pub(super) fn stabilize(
    content: &mut ChartContent,
    second: &ChartContent,
    old: Option<&ChartContent>,
    renew: bool,
    now: SystemTime,
) -> Result<(), ValueError> {
    let mut replacements = Replacements::new();
    for object in &mut content.objects {
        object.generated = find_generated(object, second).ok_or_else(|| {
            ValueError::new(format!(
                "the name or the structure of {} differs between two renderings",
                object.id
            ))
            .with_hint("set a fixed name in the values, or disable the object")
        })?;
        let Some(old) = old.and_then(|old| old.object(&object.id)) else {
            continue;
        };
        for (path, field) in &mut object.generated {
            if let Some(old) = old.generated.get(path) {
                field.pair_with(old, &mut replacements);
            }
        }
    }
    certificates::keep_consistent(content, &mut replacements, renew, now);
    for object in &mut content.objects {
        write_generated(object, |_, part| replacements.get(part).cloned());
    }
    update_checksums(content);
    Ok(())
}

/// Warns if one generated value disappears while another appears, as when a Secret is renamed.
pub(crate) fn rename_warning(old: &Chart, new: &Chart) -> Option<String> {
    let lost = fields_only_in(&old.content, &new.content).join(", ");
    let added = fields_only_in(&new.content, &old.content).join(", ");
    (!lost.is_empty() && !added.is_empty()).then(|| {
        format!(
            "chart {}: new values are generated for {added}, and the values of {lost} are not \
             carried over; if this is a rename, restore the name or set the current values in an \
             encrypted values file",
            new.record.name
        )
    })
}

/// Warns about each file or URL in which the random part could not be told from the fixed text.
pub(super) fn opaque_field_warnings(content: &ChartContent) -> impl Iterator<Item = String> {
    content.objects.iter().flat_map(|object| {
        let fields = object.generated.iter().filter(|(_, field)| {
            let has_settings = |text: &str| text.trim_end().contains('\n') || text.contains("://");
            field.is_opaque && field.random_parts().any(has_settings)
        });
        fields.map(|(path, _)| {
            format!(
                "the whole of [{}]{path} counts as generated, so later changes to its other \
                 settings are not applied; set the random value in an encrypted values file",
                object.id
            )
        })
    })
}

/// Names the generated fields for which `other` has neither the field nor the value.
fn fields_only_in(content: &ChartContent, other: &ChartContent) -> Vec<String> {
    let known: Vec<_> = other
        .objects
        .iter()
        .flat_map(|object| object.generated.values())
        .flat_map(GeneratedField::random_parts)
        .collect();
    let mut names = Vec::new();
    for object in &content.objects {
        for (path, field) in &object.generated {
            let is_shared = other
                .object(&object.id)
                .is_some_and(|other| other.generated.contains_key(path));
            if !is_shared && field.random_parts().any(|part| !known.contains(&part)) {
                names.push(format!("[{}]{path}", object.id));
            }
        }
    }
    names
}

fn find_generated(
    object: &ChartObject,
    second: &ChartContent,
) -> Option<BTreeMap<String, GeneratedField>> {
    let others = second.object(&object.id)?.fields();
    let mut generated = BTreeMap::new();
    for (path, (_, value)) in object.fields() {
        let other = others.get(&path)?.1;
        if value != other {
            let is_secret_data = object.body["kind"] == "Secret" && path.starts_with(".data.");
            generated.insert(
                path,
                GeneratedField::compare([value, other], is_secret_data),
            );
        }
    }
    Some(generated)
}

/// Replaces the generated parts for which `replace`, given the path and the part, returns a text.
fn write_generated(object: &mut ChartObject, replace: impl Fn(&str, &str) -> Option<String>) {
    let pointers: Vec<_> = object
        .fields()
        .into_iter()
        .map(|(path, (pointer, _))| (path, pointer))
        .collect();
    for (path, pointer) in pointers {
        let (Some(field), Some(value)) = (
            object.generated.get_mut(&path),
            object.body.pointer_mut(&pointer),
        ) else {
            continue;
        };
        for index in &field.random {
            if let Some(text) = replace(&path, &field.parts[*index]) {
                field.parts[*index] = text;
            }
        }
        let text = field.parts.concat();
        *value = if field.is_base64 {
            Value::String(BASE64.encode(text.as_bytes()))
        } else if value.is_string() {
            Value::String(text)
        } else {
            serde_json::from_str(&text).unwrap_or(Value::String(text))
        };
    }
}

/// Charts restart pods through an annotation with the SHA-256 of a Secret. If the Secret has a
/// generated value, the checksum is random too, but must still follow the Secret's other values
/// and the ConfigMaps, which the same checksum may cover.
fn update_checksums(content: &mut ChartContent) {
    let sources = content
        .objects
        .iter()
        .filter(|object| !object.generated.is_empty() || object.body["kind"] == "ConfigMap");
    let data: Vec<_> = sources
        .flat_map(|object| [object.body.get("data"), object.body.get("stringData")])
        .flatten()
        .map(Value::to_string)
        .collect();
    let checksum = digest(data.concat().as_bytes());
    for object in &mut content.objects {
        write_generated(object, |path, part| {
            let is_digest = part.len() == 64 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
            (is_digest && path.starts_with(".spec.template.metadata.annotations."))
                .then(|| checksum.clone())
        });
    }
}

impl GeneratedField {
    fn compare(values: [&Value; 2], is_secret_data: bool) -> Self {
        let texts = values.map(|value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        });
        let (is_base64, [first, second]) = match (decode(&texts[0]), decode(&texts[1])) {
            (Some(first), Some(second)) if is_secret_data || first.contains(PEM_START) => {
                (true, [first, second])
            }
            _ => (false, texts),
        };
        let (parts, others) = (split(&first), split(&second));
        let random: Vec<_> = (0..parts.len())
            .filter(|index| parts.get(*index) != others.get(*index))
            .collect();
        let is_aligned = parts.len() == others.len()
            && random.iter().all(|index| {
                parts[*index].starts_with(is_word) && others[*index].starts_with(is_word)
            });
        let (parts, random) = if is_aligned {
            (parts, random)
        } else {
            (vec![first.as_str()], vec![0])
        };
        Self {
            is_base64,
            is_opaque: !is_aligned,
            parts: parts.into_iter().map(str::to_owned).collect(),
            random,
        }
    }

    /// Pairs the generated parts by position or, if their number has changed, by the word before.
    fn pair_with(&mut self, old: &Self, replacements: &mut Replacements) {
        if (self.is_base64, self.is_opaque) != (old.is_base64, old.is_opaque) {
            self.clone_from(old);
            return;
        }
        let same_count = self.random.len() == old.random.len();
        let mut unused = old.random.clone();
        for index in &self.random {
            let found = unused.iter().position(|other| {
                same_count || old.word_before(*other) == self.word_before(*index)
            });
            if let Some(position) = found {
                let kept = old.parts[unused.remove(position)].clone();
                replacements
                    .entry(self.parts[*index].clone())
                    .or_insert(kept);
            }
        }
    }

    fn word_before(&self, index: usize) -> Option<&String> {
        self.parts[..index]
            .iter()
            .rfind(|part| part.starts_with(is_word))
    }

    pub(super) fn random_parts(&self) -> impl Iterator<Item = &str> {
        self.random.iter().map(|index| self.parts[*index].as_str())
    }
}

pub(super) fn decode(text: &str) -> Option<String> {
    String::from_utf8(BASE64.decode(text.as_bytes()).ok()?).ok()
}

/// Covers the alphabets of Base64, UUIDs and bcrypt.
fn is_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+/-_.$".contains(character)
}

/// Splits a text into PEM blocks, words, and the separators between them.
pub(super) fn split(mut text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    while let Some(first) = text.chars().next() {
        let end =
            pem_length(text).or_else(|| text.find(|next: char| is_word(next) != is_word(first)));
        let (part, rest) = text.split_at(end.unwrap_or(text.len()));
        parts.push(part);
        text = rest;
    }
    parts
}

fn pem_length(text: &str) -> Option<usize> {
    let (_, label) = text.strip_prefix(PEM_START)?.split_once("-----END ")?;
    Some(text.len() - label.split_once("-----")?.1.len())
}
