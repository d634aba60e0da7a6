//! Messages, clients and servers of all gRPC protocols: those of the Durable Task SDKs, and Durahub's own. `build.rs`
//! generates the code from the `.proto` files of this package.
//!
//! `CONTRACT.md` contains the rules that a server for the Durable Task SDKs must follow.
//!
//! Two types differ from usual generated code:
//!
//! - A payload is a [`Text`]. It shares the buffer of the received message, so the server neither copies nor parses
//!   payloads.
//! - A list of history events is a list of encoded events, because the server stores and forwards events without
//!   decoding them. `wire::HistoryEvent::decode` decodes an event.

mod codec;
mod extensions;

mod limit;
#[cfg(feature = "testing")]
pub mod mistakes;
mod reason;
mod schedule;
mod text;
mod turn;
mod unary;

/// The protocol of the Durable Task SDKs, with the service `TaskHubSidecarService`.
pub mod wire {
    #![allow(missing_docs, unreachable_pub, clippy::all, unused_qualifications)]
    include!(concat!(env!("OUT_DIR"), "/durabletask/mod.rs"));
}

mod peer_wire {
    #![allow(missing_docs, unreachable_pub, clippy::all, unused_qualifications)]
    include!(concat!(env!("OUT_DIR"), "/peer/mod.rs"));
}

/// The protocol between the nodes of a cluster, and between an operator and a node. Generated from `peer/peer.proto`.
pub use peer_wire::durahub::peer::v1 as peer;

mod own_wire {
    #![allow(missing_docs, unreachable_pub, clippy::all, unused_qualifications)]
    include!(concat!(env!("OUT_DIR"), "/durahub/mod.rs"));
}

pub use extensions::{
    CALL_KEY_HEADER, ENTITY_ID_LENGTH_HEADER, Extensions, KEY_HEADER, KEY_REFUSED_TRAILER,
    KEY_SECONDS_HEADER, KNOWS_KEYS_HEADER, RECEIVE_BYTES_HEADER,
};
/// Durahub's own services, and the stored limits and schedules. Generated from the files in `durahub/`.
pub use own_wire::durahub::v1 as own;
/// The protocol between KEDA and an external scaler. Generated from `durahub/scaler.proto`.
pub use own_wire::externalscaler as scaler;
pub use reason::ErrorReason;
pub use text::Text;
pub use wire::durabletask::protos::backend::v1 as backend;
pub use wire::microsoft::durabletask::sandboxes as sandbox;

/// Encoded descriptors of the services for the Durable Task SDKs. They are the same as in the `.proto` files.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/durabletask.bin"));

/// Encoded descriptors of the peer protocol.
pub const PEER_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/peer.bin"));

/// Encoded descriptors of Durahub's own services and of the external scaler.
pub const OWN_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/durahub.bin"));
