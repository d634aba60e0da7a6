//! Continuation tokens and completion tokens whose numbers were changed.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use durahub_proto::wire;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use tonic::Status;

use super::{check_alive, check_answer, start};

/// As signed numbers: maximum, minimum, -1 and 0. A field of 32 bits gets the lower half.
pub(crate) const NUMBERS: [u64; 4] = [i64::MAX as u64, i64::MIN as u64, u64::MAX, 0];

/// Changes one number in a token, which is an encoded message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangedNumber {
    /// The nesting depth of the number.
    depth: usize,
    tag: u32,
    number: u64,
}

impl ChangedNumber {
    /// All changes that can affect a number in a nested message.
    pub(crate) fn all() -> impl Iterator<Item = ChangedNumber> {
        (0..3).flat_map(|depth| {
            let tags = (1..=8).flat_map(move |tag| NUMBERS.map(|number| (tag, number)));
            tags.map(move |(tag, number)| ChangedNumber { depth, tag, number })
        })
    }

    /// The token with the changed number. Its other fields stay the same.
    pub(crate) fn of(self, token: &str) -> String {
        let bytes = URL_SAFE_NO_PAD.decode(token).unwrap();
        URL_SAFE_NO_PAD.encode(self.within(&bytes, self.depth))
    }

    fn within(self, message: &[u8], depth: usize) -> Vec<u8> {
        let mut forged = Vec::new();
        if depth == 0 {
            forged.extend_from_slice(message);
            // If a field occurs several times, the last value counts.
            match self.depth {
                // The outer message of a completion token encodes its numbers with eight bytes each.
                0 if self.tag < 3 => {
                    encode_key(self.tag, WireType::SixtyFourBit, &mut forged);
                    forged.extend_from_slice(&self.number.to_le_bytes());
                }
                _ => {
                    encode_key(self.tag, WireType::Varint, &mut forged);
                    encode_varint(self.number, &mut forged);
                }
            }
            return forged;
        }
        let mut rest = message;
        while !rest.is_empty() {
            let field = rest;
            let Ok((tag, wire_type)) = decode_key(&mut rest) else { return message.to_vec() };
            match wire_type {
                WireType::Varint => drop(decode_varint(&mut rest)),
                WireType::SixtyFourBit => rest = rest.get(8..).unwrap_or_default(),
                WireType::LengthDelimited => {
                    let length = decode_varint(&mut rest).ok().and_then(|it| it.try_into().ok());
                    let inner = length.and_then(|length: usize| rest.split_at_checked(length));
                    let Some((inner, after)) = inner else { return message.to_vec() };
                    let inner = self.within(inner, depth - 1);
                    encode_key(tag, wire_type, &mut forged);
                    encode_varint(inner.len() as u64, &mut forged);
                    forged.extend(inner);
                    forged.extend_from_slice(after);
                    return forged;
                }
                _ => return message.to_vec(),
            }
            forged.extend_from_slice(&field[..field.len() - rest.len()]);
        }
        forged
    }
}

/// All changed versions of a token: with each number, and with eight bytes replaced at each position.
fn forgeries(token: &str) -> Vec<String> {
    let bytes = URL_SAFE_NO_PAD.decode(token).unwrap();
    let mut all: Vec<_> = ChangedNumber::all().map(|forgery| forgery.of(token)).collect();
    for at in 0..bytes.len() {
        for number in NUMBERS {
            let mut bytes = bytes.clone();
            let places = bytes[at..].iter_mut();
            places.zip(number.to_be_bytes()).for_each(|(place, byte)| *place = byte);
            all.push(URL_SAFE_NO_PAD.encode(bytes));
        }
    }
    all
}

/// The continuation token of a page that is not the last one.
fn token(page: &str, token: Option<durahub_proto::Text>) -> String {
    token.unwrap_or_else(|| panic!("{page} has no next page")).as_str().to_owned()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn pages_survive_every_number_in_their_tokens() {
    let server = start(&[], &[]).await;
    let client = server.client();
    for n in 0..3 {
        client.start(&format!("i{n}"), "sample", "").await;
        let signal = wire::SignalEntityRequest {
            instance_id: format!("@counter@{n}"),
            name: "add".into(),
            ..Default::default()
        };
        client.rpc().signal_entity(signal).await.unwrap();
    }
    let ids = (0..2).map(|n| format!("i{n}")).collect();
    let ended = wire::SkipGracefulOrchestrationTerminationsRequest {
        instance_batch: Some(wire::InstanceBatch { instance_ids: ids }),
        reason: None,
    };
    client.rpc().skip_graceful_orchestration_terminations(ended).await.unwrap();

    let is_answered = |list: &str, answer: Result<(), Status>| {
        check_answer(&answer, &format!("{list} with a token that was changed"));
    };
    let instances = async |token: Option<String>, prefix: &str| {
        let query = wire::InstanceQuery {
            max_instance_count: 1,
            continuation_token: token.map(Into::into),
            instance_id_prefix: Some(prefix.into()).filter(|_| !prefix.is_empty()),
            ..Default::default()
        };
        let request = wire::QueryInstancesRequest { query: Some(query) };
        client.rpc().query_instances(request).await.map(|it| it.into_inner().continuation_token)
    };
    for prefix in ["", "i"] {
        let first = token("instances", instances(None, prefix).await.unwrap());
        for forged in forgeries(&first) {
            is_answered("instances", instances(Some(forged), prefix).await.map(drop));
        }
    }
    let ids = async |key: Option<String>| {
        let last_instance_key = key.map(Into::into);
        let request =
            wire::ListInstanceIdsRequest { page_size: 1, last_instance_key, ..Default::default() };
        client.rpc().list_instance_ids(request).await.map(|it| it.into_inner().last_instance_key)
    };
    let first = token("ids", ids(None).await.unwrap());
    for forged in forgeries(&first) {
        is_answered("ids", ids(Some(forged)).await.map(drop));
    }
    let entities = async |token: Option<String>, from: Option<i64>| {
        let query = wire::EntityQuery {
            page_size: Some(1),
            include_transient: true,
            last_modified_from: from.map(|seconds| prost_types::Timestamp { seconds, nanos: 0 }),
            continuation_token: token.map(Into::into),
            ..Default::default()
        };
        let request = wire::QueryEntitiesRequest { query: Some(query) };
        client.rpc().query_entities(request).await.map(|it| it.into_inner().continuation_token)
    };
    for from in [None, Some(1)] {
        let first = token("entities", entities(None, from).await.unwrap());
        for forged in forgeries(&first) {
            is_answered("entities", entities(Some(forged), from).await.map(drop));
        }
    }
    check_alive(&server, "changed tokens of pages").await;
}
