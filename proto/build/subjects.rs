//! Finds the fields of each request that say what it acts on, for `wire::subject`.

use std::collections::BTreeMap;

use protox::prost_reflect::prost_types::field_descriptor_proto::Type;
use protox::prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto,
};

/// The text fields that hold names. No other text is ever read, so a new field cannot put a secret into the audit log.
const NAMES: &str = "reference references name service stack job node host target container path to ids backup tags";
/// The fields whose messages are searched too.
const NESTED: &str = "spec start source directory image options";
const ENUMS: &str = "kind action step rotate availability role";
const FLAGS: &str =
    "force rotate privileged suspended enabled disable detach drill atomic prune delete_volumes";
const NUMBERS: &str = "port rollback_to replicas";
const PREVIEWS: &str = "only_try dry_run";
const MAX_DEPTH: usize = 2;

#[derive(Default)]
struct Types<'a> {
    messages: BTreeMap<String, &'a DescriptorProto>,
    enums: BTreeMap<String, &'a EnumDescriptorProto>,
}

/// Returns a Rust expression with the path of each RPC and its fields.
pub fn table(files: &[&FileDescriptorProto]) -> String {
    let mut types = Types::default();
    for file in files {
        let path = |name: &str| format!(".{}.{name}", file.package());
        for message in &file.message_type {
            types.messages.insert(path(message.name()), message);
        }
        for values in &file.enum_type {
            types.enums.insert(path(values.name()), values);
        }
    }

    let mut rows = String::new();
    for file in files {
        for service in &file.service {
            for rpc in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), rpc.name());
                rows += &format!("({path:?}, {}),\n", types.fields(rpc.input_type(), 0));
            }
        }
    }
    format!("&[{rows}]")
}

impl Types<'_> {
    fn fields(&self, message: &str, depth: usize) -> String {
        let mut found = String::new();
        let message = self.messages.get(message);
        for field in message.iter().flat_map(|message| &message.field) {
            let name = field.name();
            let is_in = |list: &str| list.split(' ').any(|known| known == name);
            let kind = match field.r#type() {
                Type::String if is_in(NAMES) => "Name".to_owned(),
                Type::String if name == "args" || name == "script" => "Program".to_owned(),
                Type::Uint32 | Type::Uint64 if is_in(NUMBERS) => format!("Number({name:?})"),
                Type::Bool if is_in(PREVIEWS) => "Preview".to_owned(),
                Type::Bool if is_in(FLAGS) => format!("Flag({name:?})"),
                Type::Enum if is_in(ENUMS) => {
                    format!("Choice({name:?}, &{:?})", self.values(field.type_name()))
                }
                Type::Message if is_in(NESTED) && depth < MAX_DEPTH => {
                    format!("Nested({})", self.fields(field.type_name(), depth + 1))
                }
                _ => continue,
            };
            found += &format!("({}, Field::{kind}),", field.number());
        }
        format!("&[{found}]")
    }

    /// Returns each number with its name, such as `secret` for `FILE_KIND_SECRET`.
    fn values(&self, name: &str) -> Vec<(i32, String)> {
        let Some(values) = self.enums.get(name) else {
            return Vec::new();
        };
        let prefix_words = values.name().matches(char::is_uppercase).count();
        let named = values.value.iter().map(|value| {
            let rest = value.name().splitn(prefix_words + 1, '_').last();
            (value.number(), rest.unwrap_or_default().to_lowercase())
        });
        named.collect()
    }
}
