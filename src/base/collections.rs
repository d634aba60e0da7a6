//! The hash maps that every work item passes. Their hash function is faster than the one of the standard library.
//!
//! Tests get the maps of the standard library. The order of those maps depends only on the seed of a simulation, whereas
//! foldhash also uses memory addresses.

#[cfg(feature = "testing")]
pub use std::collections::{HashMap, HashSet};

#[cfg(not(feature = "testing"))]
pub use foldhash::{HashMap, HashSet};
