"""Reads and compares the public items of the Rust crates, for `tests/check-rust-api` and `tests/list-public-paths`."""
