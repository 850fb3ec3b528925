//! The public calls and messages, from the descriptors and the comments in them.

use concordat_proto::FILE_DESCRIPTOR_SET;
use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::Label,
};

use super::cell;

/// Files that clients and operators program against. The others are between servers.
const PUBLIC: [&str; 4] = [
    "concordat/gateway/",
    "concordat/ordering/v1/admin.proto",
    "concordat/ordering/v1/catalogue.proto",
    "concordat/log/",
];

// Field numbers in descriptor.proto, by which comments are located.
const FILE_MESSAGE: i32 = 4;
const FILE_ENUM: i32 = 5;
const FILE_SERVICE: i32 = 6;
const MESSAGE_NESTED: i32 = 3;
const MESSAGE_ENUM: i32 = 4;
/// The methods of a service, the fields of a message, the values of an enum.
const ITEM: i32 = 2;

pub fn page() -> String {
    let all = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
    let files: Vec<_> = PUBLIC
        .iter()
        .flat_map(|start| all.iter().filter(move |file| file.name().starts_with(start)))
        .collect();
    let mut page = "# API reference\n\n\
        Every call and message for clients and operators, from the [`.proto` files](../../proto). [api.md](api.md) explains how to use them.\n"
        .to_owned();
    for file in &files {
        for (index, service) in (0..).zip(&file.service) {
            let path = [FILE_SERVICE, index];
            page += &format!("\n## Service {}.{}\n\n", file.package(), service.name());
            page += &paragraph(file, &path);
            page += "| call | request | response | description |\n|---|---|---|---|\n";
            for (index, call) in (0..).zip(&service.method) {
                let side = |streams, name| format!("{}{}", if streams { "stream " } else { "" }, link(name));
                let (request, response) = (
                    side(call.client_streaming(), call.input_type()),
                    side(call.server_streaming(), call.output_type()),
                );
                let about = comment(file, &path, index);
                page += &format!("| `{}` | {request} | {response} | {about} |\n", call.name());
            }
        }
    }
    for file in &files {
        page += &format!("\n## Types of {}\n", file.name());
        let scope = short(file.package());
        for (index, it) in (0..).zip(&file.message_type) {
            page += &message(file, &[FILE_MESSAGE, index], &scope, it);
        }
        for (index, it) in (0..).zip(&file.enum_type) {
            page += &enumeration(file, &[FILE_ENUM, index], &scope, it);
        }
    }
    page
}

fn message(file: &FileDescriptorProto, path: &[i32], scope: &str, it: &DescriptorProto) -> String {
    let name = format!("{scope}.{}", it.name());
    let mut text = format!("\n### {name}\n\n{}", paragraph(file, path));
    text += if it.field.is_empty() {
        "No fields.\n"
    } else {
        "| field | number | type | description |\n|---|--:|---|---|\n"
    };
    for (index, field) in (0..).zip(&it.field) {
        let (kind, about) = (field_type(it, field), comment(file, path, index));
        text += &format!("| `{}` | {} | {kind} | {about} |\n", field.name(), field.number());
    }
    for (index, nested) in (0..).zip(&it.nested_type) {
        text += &message(file, &[path, &[MESSAGE_NESTED, index]].concat(), &name, nested);
    }
    for (index, nested) in (0..).zip(&it.enum_type) {
        text += &enumeration(file, &[path, &[MESSAGE_ENUM, index]].concat(), &name, nested);
    }
    text
}

fn enumeration(file: &FileDescriptorProto, path: &[i32], scope: &str, it: &EnumDescriptorProto) -> String {
    let mut text = format!("\n### {scope}.{}\n\n{}", it.name(), paragraph(file, path));
    text += "| value | number | description |\n|---|--:|---|\n";
    for (index, value) in (0..).zip(&it.value) {
        text += &format!("| `{}` | {} | {} |\n", value.name(), value.number(), comment(file, path, index));
    }
    text
}

fn field_type(of: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let scalar = || field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
    let kind = field.type_name.as_deref().map_or_else(scalar, link);
    match field.oneof_index {
        _ if field.proto3_optional() => format!("optional {kind}"),
        Some(index) => format!("{kind}, one of `{}`", of.oneof_decl[index as usize].name()),
        None if field.label() == Label::Repeated => format!("repeated {kind}"),
        None => kind,
    }
}

/// `log.Entry` for `.concordat.log.v1.Entry`.
fn short(name: &str) -> String {
    name.trim_start_matches('.').trim_start_matches("concordat.").replace(".v1", "")
}

fn link(name: &str) -> String {
    let name = short(name);
    format!("[{name}](#{})", name.replace('.', "").to_lowercase())
}

/// The comment of the item with this index in what `parent` locates.
fn comment(file: &FileDescriptorProto, parent: &[i32], index: i32) -> String {
    paragraph(file, &[parent, &[ITEM, index]].concat()).trim_end().to_owned()
}

fn paragraph(file: &FileDescriptorProto, path: &[i32]) -> String {
    let locations = &file.source_code_info.as_ref().expect("the descriptors keep their comments").location;
    let found = locations.iter().find(|location| location.path == path);
    let text = found.map(|it| cell(&format!("{} {}", it.leading_comments(), it.trailing_comments())));
    text.filter(|text| !text.is_empty()).map(|text| text + "\n\n").unwrap_or_default()
}
