//! The public paths of `durahub_proto`. `tests/list-public-paths` writes this file.

names!(durahub_proto: DESCRIPTORS, Extensions, KEY_HEADER, KEY_REFUSED_TRAILER, KEY_SECONDS_HEADER, KNOWS_KEYS_HEADER,
    OWN_DESCRIPTORS, PEER_DESCRIPTORS, Text, backend, own, peer, sandbox, scaler, wire);
methods!(durahub_proto::Extensions: announce);
methods!(durahub_proto::Text: as_str, from_utf8, is_empty, len);
