//! Generates the Rust code for the `.proto` files. The build needs no `protoc`, because protox compiles these files.
//!
//! For the services of the Durable Task SDKs, the build script creates two versions of the descriptors:
//!
//! - The original descriptors are for the gRPC reflection service and for the tests of the protocol.
//! - The code generator uses changed descriptors. In these, each `repeated HistoryEvent` field is a `repeated bytes`
//!   field. The encoding is the same, and the server can store and forward histories without decoding them.
//!
//! In the generated code, a `google.protobuf.StringValue` is a `Text`, which shares the buffer of the received message.
//! The messages of the other protocols are generated without changes.
//!
//! In all protocols, the generated unary calls are changed to use `src/unary.rs`.

use std::path::PathBuf;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use tonic_prost_build::{Builder, configure};

type Failure = Box<dyn std::error::Error>;

fn main() -> Result<(), Failure> {
    let sdk = configure()
        .codec_path("crate::codec::SmallBufferCodec")
        .bytes(".")
        .btree_map(".")
        .compile_well_known_types(true)
        .extern_path(".google.protobuf.StringValue", "crate::Text")
        .extern_path(".google.protobuf.BoolValue", "bool")
        .extern_path(".google.protobuf.Int32Value", "i32")
        .extern_path(".google.protobuf.Empty", "()")
        .extern_path(".google.protobuf.Timestamp", "::prost_types::Timestamp")
        .extern_path(".google.protobuf.Duration", "::prost_types::Duration")
        .extern_path(".google.protobuf.Value", "::prost_types::Value")
        .extern_path(".google.protobuf", "::prost_types");
    let sdk_files =
        ["orchestrator_service.proto", "backend_service.proto", "sandbox_service.proto"];
    generate("durabletask", &sdk_files, sdk)?;
    // prost omits these traits for a message with a list of messages, but a release has offered them.
    let peer =
        configure().message_attribute(".durahub.peer.v1.ExportResponse", "#[derive(Eq, Hash)]");
    generate("peer", &["peer.proto"], peer.bytes(".").btree_map("."))?;
    let own_files = [
        "rest.proto",
        "hubs.proto",
        "repairs.proto",
        "limits.proto",
        "schedules.proto",
        "scaler.proto",
    ];
    generate("durahub", &own_files, configure().btree_map("."))
}

/// Generates `DIRECTORY/mod.rs` with the Rust code for the `.proto` files of a directory, and `DIRECTORY.bin` with their
/// descriptors.
fn generate(directory: &str, files: &[&str], builder: Builder) -> Result<(), Failure> {
    println!("cargo:rerun-if-changed={directory}");
    let descriptors = protox::compile(files, [directory])?;
    let code = PathBuf::from(std::env::var("OUT_DIR")?).join(directory);
    std::fs::write(code.with_extension("bin"), descriptors.encode_to_vec())?;
    std::fs::create_dir_all(&code)?;
    let builder = builder.out_dir(&code).include_file("mod.rs");
    builder.compile_fds(without_event_types(descriptors))?;
    for file in std::fs::read_dir(code)? {
        let path = file?.path();
        std::fs::write(&path, with_untyped_unary_calls(std::fs::read_to_string(&path)?)?)?;
    }
    Ok(())
}

/// Replaces each unary call of the generated clients and servers, and the codec that the code creates before it.
fn with_untyped_unary_calls(mut code: String) -> Result<String, Failure> {
    let calls = [
        ("self.inner.unary(", "crate::unary::call(&mut self.inner, "),
        ("grpc.unary(method", "grpc.unary(crate::unary::UntypedMethod::new(method)"),
    ];
    for (typed, untyped) in calls {
        while let Some(call) = code.find(typed) {
            code.replace_range(call..call + typed.len(), untyped);
            let start = code[..call].rfind("let codec =").ok_or("a unary call has no codec")?;
            let end = start + code[start..].find(';').ok_or("a statement has no end")?;
            code.replace_range(start..end, "let codec = crate::unary::UntypedCodec");
        }
    }
    if code.matches(".unary(").count() != code.matches(".unary(crate::unary::").count() {
        return Err("tonic generates an unknown form of unary calls: add it to `calls`".into());
    }
    Ok(code)
}

/// Changes the descriptors for the code generator: lists of history events become lists of bytes.
fn without_event_types(mut set: FileDescriptorSet) -> FileDescriptorSet {
    // The source positions are wrong after `accept_legacy_policy` adds a field. The generated code loses its comments,
    // which remain in the `.proto` files.
    set.file.iter_mut().for_each(|file| file.source_code_info = None);
    for message in set.file.iter_mut().flat_map(|file| &mut file.message_type) {
        message.field.iter_mut().filter(|field| is_history(field)).for_each(|field| {
            field.set_type(Type::Bytes);
            field.type_name = None;
        });
        accept_legacy_policy(message);
    }
    set
}

/// Returns true for a list of history events.
fn is_history(field: &FieldDescriptorProto) -> bool {
    field.type_name() == ".HistoryEvent" && field.label() == Label::Repeated
}

/// Adds the field 2 to `OrchestrationIdReusePolicy`. The current protocol reserves this number, but the Go client still
/// sends the field (R2.21).
fn accept_legacy_policy(message: &mut DescriptorProto) {
    if message.name() != "OrchestrationIdReusePolicy" {
        return;
    }
    message.reserved_range.clear();
    message.field.push(FieldDescriptorProto {
        name: Some("legacyAction".into()),
        number: Some(2),
        label: Some(Label::Optional.into()),
        r#type: Some(Type::Int32.into()),
        ..Default::default()
    });
}
