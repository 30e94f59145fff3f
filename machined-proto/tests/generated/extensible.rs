//! Generates the Rust code so that the API can grow without breaking the programs that use the crate.
//!
//! `frozen.txt` lists the types and calls from before this rule, whose code must stay as it is. Any
//! other type is `#[non_exhaustive]`, and any other call has a default implementation.

use std::collections::{BTreeMap, BTreeSet};

use prost_types::field_descriptor_proto::Label;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    MethodDescriptorProto,
};
use tonic_prost_build::Builder;

type Members = BTreeSet<String>;

/// Returns the code for the first file, or the reason why that code would break existing programs.
pub fn generate(
    mut builder: Builder,
    descriptors: &FileDescriptorSet,
    frozen: &str,
) -> Result<String, String> {
    let file = &descriptors.file[0];
    let lines = frozen.lines().filter(|line| !line.starts_with('#'));
    let frozen: BTreeMap<_, Members> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, members)| {
            (
                name,
                members.split_whitespace().map(str::to_owned).collect(),
            )
        })
        .collect();
    let mut types = BTreeMap::new();
    collect_types("", &file.message_type, &file.enum_type, &mut types);
    for (name, members) in &frozen {
        let service = file.service.iter().find(|service| service.name() == *name);
        let is_kept = service.map_or_else(
            || types.get(*name) == Some(members),
            |service| members.is_subset(&service.method.iter().map(describe_call).collect()),
        );
        if !is_kept {
            return Err(format!(
                "{name} is frozen, and changing it would break programs that use this crate; add \
                 a new call with new messages"
            ));
        }
    }
    for name in types
        .keys()
        .filter(|name| !frozen.contains_key(name.as_str()))
    {
        // An attribute also applies to the types inside a message.
        if name
            .rsplit_once('.')
            .is_none_or(|(outer, _)| frozen.contains_key(outer))
        {
            builder =
                builder.type_attribute(format!(".{}.{name}", file.package()), "#[non_exhaustive]");
        }
    }
    let out = tempfile::tempdir().expect("make a temporary folder");
    builder
        .out_dir(out.path())
        .compile_fds(descriptors.clone())
        .expect("generate code");
    let path = out.path().join(format!("{}.rs", file.package()));
    let mut code =
        without_fragile_derives(&std::fs::read_to_string(path).expect("read generated code"));
    for service in &file.service {
        for call in &service.method {
            if !frozen
                .get(service.name())
                .is_some_and(|calls| calls.contains(&describe_call(call)))
            {
                code = with_default_method(&code, service.name(), call)
                    .expect("find the call in the generated code");
            }
        }
    }
    Ok(code)
}

/// Collects each message's fields and each enum's values.
fn collect_types(
    prefix: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    types: &mut BTreeMap<String, Members>,
) {
    for one in enums {
        let values = one.value.iter().map(|value| value.name().to_owned());
        types.insert(format!("{prefix}{}", one.name()), values.collect());
    }
    for message in messages {
        let name = format!("{prefix}{}", message.name());
        collect_types(
            &format!("{name}."),
            &message.nested_type,
            &message.enum_type,
            types,
        );
        let fields = message
            .field
            .iter()
            .map(|field| describe_field(message, field));
        types.insert(name, fields.collect());
    }
}

/// Returns everything that decides a field's name and type in Rust, such as `names=string[]`.
fn describe_field(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let kind = match field.type_name() {
        "" => field
            .r#type()
            .as_str_name()
            .replace("TYPE_", "")
            .to_lowercase(),
        name => last_part(name).to_owned(),
    };
    let list = if field.label() == Label::Repeated {
        "[]"
    } else {
        ""
    };
    let oneof = field
        .oneof_index
        .and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
    let oneof = oneof
        .map(|oneof| format!("{}.", oneof.name()))
        .unwrap_or_default();
    format!("{oneof}{}={kind}{list}", field.name())
}

/// Returns a call's signature, such as `Watch(Pet)Pet[]`.
fn describe_call(call: &MethodDescriptorProto) -> String {
    let side =
        |name, is_stream: bool| format!("{}{}", last_part(name), if is_stream { "[]" } else { "" });
    format!(
        "{}({}){}",
        call.name(),
        side(call.input_type(), call.client_streaming()),
        side(call.output_type(), call.server_streaming())
    )
}

fn last_part(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// prost derives `Copy`, `Eq` and `Hash` only if all fields allow that, so a later field could take
/// those traits away from a new message.
fn without_fragile_derives(code: &str) -> String {
    let mut parts = code.split("#[non_exhaustive]");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (attributes, rest) = part.split_once("pub ").unwrap_or((part, ""));
        let mut attributes = attributes.to_owned();
        if !attributes.contains("Enumeration") {
            for name in ["Copy", "Eq", "Hash"] {
                attributes = attributes.replace(&format!(" {name},"), "");
            }
        }
        result += &format!("#[non_exhaustive]{attributes}pub {rest}");
    }
    result
}

/// Gives one method of a server trait a body. tonic's own option does that for a whole service, and
/// removes the stream types that existing implementations define.
fn with_default_method(code: &str, service: &str, call: &MethodDescriptorProto) -> Option<String> {
    let (before, rest) = code.split_at(code.find(&format!("pub trait {service}:"))?);
    let (module, after) = rest.split_at(rest.find("\n}\n")?);
    let mut module = module.to_owned();
    // The server's dispatch code names the call, and then its method.
    let dispatch = &module[module.find(&format!(".{service}/{}\"", call.name()))?..];
    let method = dispatch
        .split_once(&format!("<T as {service}>::"))?
        .1
        .split_once('(')?
        .0
        .to_owned();
    let start = module.find(&format!("async fn {method}("))?;
    let end = start + module[start..].find(';')?;
    let body = " {\n            let _ = request;\n            Err(tonic::Status::unimplemented(\"\"))\n        }";
    module.replace_range(end..=end, body);
    if call.server_streaming() {
        // An associated type cannot have a default.
        let name = format!("{}Stream", call.name());
        let start = module.find(&format!(
            "/// Server streaming response type for the {} method.",
            call.name()
        ))?;
        let end = start + module[start..].find("'static;")? + "'static;".len();
        let item = module[start..end]
            .split_once("super::")?
            .1
            .split_once(',')?
            .0;
        let boxed = format!("BoxStream<super::{item}>");
        module.replace_range(start..end, "");
        for owner in ["Self", "T"] {
            for end in ['>', ',', ';'] {
                module = module.replace(&format!("{owner}::{name}{end}"), &format!("{boxed}{end}"));
            }
        }
    }
    Some(format!("{before}{module}{after}"))
}
