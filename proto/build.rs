//! Compiles the `.proto` files into prost types, the tables of `schema.rs` and a descriptor set. It
//! uses protox, so this crate does not need `protoc`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use protox::prost::Message;

/// Maps each protobuf package to its Rust module.
const MODULES: [(&str, &str); 8] = [
    ("authpb", "authpb"),
    ("etcdserverpb", "etcdserverpb"),
    ("grpc.health.v1", "health"),
    ("leasepb", "leasepb"),
    ("mvccpb", "mvccpb"),
    ("ringboltpb", "ringboltpb"),
    ("v3electionpb", "v3electionpb"),
    ("v3lockpb", "v3lockpb"),
];

/// `FieldDescriptorProto.label` of a repeated field.
const REPEATED: i32 = 3;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = [
        "kv.proto",
        "auth.proto",
        "rpc.proto",
        "lock.proto",
        "election.proto",
        "lease.proto",
        "health.proto",
        "backup.proto",
        "activity.proto",
        "mixed.proto",
    ];
    let descriptors = protox::compile(files, ["proto"])?;
    let mut tables = Tables::default();
    for file in &descriptors.file {
        for message in &file.message_type {
            let fields = message.field.iter().map(|field| {
                let repeated = field.label == Some(REPEATED);
                (field.number(), field.r#type.unwrap_or_default(), repeated, field.type_name())
            });
            tables.message(file.package(), message.name(), fields.collect());
            assert!(
                message.nested_type.iter().all(|nested| nested.options.is_some()),
                "{}: only entries of maps are nested messages",
                message.name()
            );
            for entry in &message.nested_type {
                let name = format!("{}.{}", message.name(), entry.name());
                let fields = entry.field.iter().map(|field| {
                    (field.number(), field.r#type.unwrap_or_default(), false, field.type_name())
                });
                tables.message(file.package(), &name, fields.collect());
            }
        }
    }
    let out = std::env::var("OUT_DIR")?;
    std::fs::write(Path::new(&out).join("schema.rs"), tables.text)?;
    let mut exported = descriptors.clone();
    // Comments and source positions would make up most of the set.
    exported.file.iter_mut().for_each(|file| file.source_code_info = None);
    std::fs::write(Path::new(&out).join("descriptors.bin"), exported.encode_to_vec())?;
    prost_build::Config::new().bytes(["."]).btree_map(["."]).compile_fds(descriptors)?;
    Ok(())
}

/// A field's number, its type, whether it is repeated, and the full name of its message type.
type Field<'a> = (i32, i32, bool, &'a str);

#[derive(Default)]
struct Tables {
    text: String,
}

impl Tables {
    fn message(&mut self, package: &str, name: &str, fields: Vec<Field<'_>>) {
        let constant = constant(&format!(".{package}.{name}"));
        let by_number: BTreeMap<i32, String> =
            fields.iter().map(|field| (field.0, kind(field))).collect();
        let mut fields = String::new();
        for (number, kind) in by_number {
            write!(fields, "Field {{ number: {number}, kind: {kind} }}, ").expect("a string");
        }
        let text = &mut self.text;
        writeln!(text, "static {constant}: Schema = Schema {{ fields: &[{fields}] }};")
            .expect("a string");
        if !name.contains('.') {
            let module = MODULES.iter().find(|(known, _)| *known == package);
            let module = module.unwrap_or_else(|| panic!("no module for {package}")).1;
            let path = format!("crate::{module}::{}", camel(name));
            writeln!(text, "impl Described for {path} {{").expect("a string");
            writeln!(text, "    const SCHEMA: &'static Schema = &{constant};\n}}")
                .expect("a string");
        }
    }
}

/// The Rust expression for a field's `Kind`. The numbers are `FieldDescriptorProto.type` values.
fn kind((_, kind, repeated, message): &Field<'_>) -> String {
    match kind {
        3 | 4 | 5 | 8 | 13 | 14 | 17 | 18 if *repeated => "Kind::Numbers".to_owned(),
        3 | 4 | 5 | 8 | 13 | 14 | 17 | 18 => "Kind::Number".to_owned(),
        9 => "Kind::Text".to_owned(),
        12 => "Kind::Bytes".to_owned(),
        11 => format!("Kind::Message(&{})", constant(message)),
        other => panic!("fields of type {other} are not supported"),
    }
}

/// The name of the static that holds a message's schema.
fn constant(full_name: &str) -> String {
    full_name[1..].replace('.', "_").to_uppercase()
}

/// Converts a message name to prost's capitalization: `HashKVRequest` becomes `HashKvRequest`.
fn camel(name: &str) -> String {
    let characters: Vec<char> = name.chars().collect();
    let upper = |at: usize| characters.get(at).is_some_and(|c| c.is_uppercase());
    let spelled = characters.iter().enumerate().map(|(at, character)| {
        let begins_word =
            at == 0 || !upper(at - 1) || (at + 1 < characters.len() && !upper(at + 1));
        if upper(at) && begins_word { *character } else { character.to_ascii_lowercase() }
    });
    spelled.collect()
}
