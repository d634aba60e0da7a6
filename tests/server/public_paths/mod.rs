//! The public Rust paths that releases have offered. The tests do not compile if one of them is missing.
//!
//! If you move or rename an item, re-export it under its old path. Before a release, `tests/list-public-paths` adds the new
//! paths. The lists leave out fields, signatures, and methods with type parameters.

#![allow(deprecated, elided_lifetimes_in_paths, unused_imports, unused_macros)]
#![allow(clippy::unsafe_removed_from_name)]

/// Imports items from a module, or variants from an enum.
macro_rules! names {
    ($($segment:ident)::+: $($name:ident),*) => {
        use ::$($segment)::+::{$($name as _),*};
    };
}

/// Names methods and constants of a type.
macro_rules! methods {
    ($type:ty: $($name:ident),*) => {
        const _: () = {
            // The compiler checks this function, but creates no code for it.
            fn _name_all() {
                $(let _ = <$type>::$name;)*
            }
        };
    };
}

mod durahub;
mod durahub_cluster;
mod durahub_engine;
mod durahub_proto;
