//! Generates `docs/api-reference.md` from the protobuf definitions and their comments.

use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

const INTRODUCTION: &str = "\
# gRPC API reference

<!-- Generated from machined-proto/proto/machine/v1/machine.proto, and checked by a test.
     To regenerate: UPDATE=1 cargo nextest run -p machined-proto -->

Every machine serves the gRPC API `machine.v1` over mutual TLS. This page lists its services and
messages. The [threat model](threat-model.md) lists the role that each call needs, and
[Compatibility](compatibility.md) states what stays stable. Times are milliseconds since the Unix epoch.
";

// The field numbers in descriptor.proto by which a comment's location is addressed.
const MESSAGE: i32 = 4;
const ENUM: i32 = 5;
const SERVICE: i32 = 6;
const MEMBER: i32 = 2;

/// Returns the comment of the definition at `path`, as one line of Markdown.
fn comment(file: &FileDescriptorProto, path: &[i32]) -> String {
    let mut locations = file.source_code_info.iter().flat_map(|info| &info.location);
    let location = locations.find(|location| location.path == path);
    let text = location.map_or("", |location| location.leading_comments());
    let words: Vec<_> = text.split_whitespace().collect();
    words.join(" ").replace('|', "\\|").replace('<', "&lt;")
}

fn link(type_name: &str) -> String {
    let name = type_name.trim_start_matches(".machine.v1.");
    format!("[{name}](#{})", name.to_lowercase())
}

fn field_type(field: &FieldDescriptorProto) -> String {
    let name = match field.type_name() {
        "" => field.r#type().as_str_name()["TYPE_".len()..].to_lowercase(),
        name => link(name),
    };
    match (field.label(), field.proto3_optional(), field.oneof_index) {
        (Label::Repeated, ..) => format!("repeated {name}"),
        (_, true, _) => format!("optional {name}"),
        (_, _, Some(_)) => format!("{name} (oneof)"),
        _ => name,
    }
}

/// Like [`field_type`], but shows a map as such, and not as a list of its generated entry type.
fn field_type_in(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let is_entry = |nested: &&DescriptorProto| {
        field
            .type_name()
            .ends_with(&format!(".{}.{}", message.name(), nested.name()))
    };
    match message.nested_type.iter().find(is_entry) {
        Some(entry) => format!(
            "map of {} by {}",
            field_type(&entry.field[1]),
            field_type(&entry.field[0])
        ),
        None => field_type(field),
    }
}

/// Formats one service, message or enum. `rows` are the cells before each member's description.
fn section(
    file: &FileDescriptorProto,
    path: [i32; 2],
    name: &str,
    columns: &[&str],
    rows: impl Iterator<Item = String>,
) -> String {
    let rows = rows.zip(0..).map(|(cells, index)| {
        let description = comment(file, &[path[0], path[1], MEMBER, index]);
        format!("| {cells} | {description} |\n")
    });
    let table = match rows.collect::<String>().as_str() {
        "" => "No fields.\n".to_owned(),
        rows => {
            let rule = "---|".repeat(columns.len() + 1);
            format!("| {} | Description |\n|{rule}\n{rows}", columns.join(" | "))
        }
    };
    match comment(file, &path).as_str() {
        "" => format!("\n### {name}\n\n{table}"),
        about => format!("\n### {name}\n\n{about}\n\n{table}"),
    }
}

pub fn page(file: &FileDescriptorProto) -> String {
    let mut page = format!("{INTRODUCTION}\n## Services\n");
    let stream = |streams: bool| if streams { "stream " } else { "" };
    for (service, index) in file.service.iter().zip(0..) {
        let rows = service.method.iter().map(|method| {
            format!(
                "`{}` | {}{} | {}{}",
                method.name(),
                stream(method.client_streaming()),
                link(method.input_type()),
                stream(method.server_streaming()),
                link(method.output_type()),
            )
        });
        let columns = ["Call", "Request", "Response"];
        page += &section(file, [SERVICE, index], service.name(), &columns, rows);
    }
    page += "\n## Types\n";
    for (message, index) in file.message_type.iter().zip(0..) {
        let is_map = |nested: &DescriptorProto| {
            nested
                .options
                .as_ref()
                .is_some_and(|options| options.map_entry())
        };
        assert!(
            message.nested_type.iter().all(is_map) && message.enum_type.is_empty(),
            "the reference cannot show the types nested in {}",
            message.name()
        );
        let rows = message.field.iter();
        let rows =
            rows.map(|field| format!("`{}` | {}", field.name(), field_type_in(message, field)));
        page += &section(
            file,
            [MESSAGE, index],
            message.name(),
            &["Field", "Type"],
            rows,
        );
    }
    for (kind, index) in file.enum_type.iter().zip(0..) {
        let rows = kind.value.iter().map(|value| format!("`{}`", value.name()));
        page += &section(file, [ENUM, index], kind.name(), &["Value"], rows);
    }
    page
}
