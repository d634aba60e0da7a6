//! Lists, histories, purges and task hubs, tested over gRPC with the real binary.

mod hubs;
mod lists;
mod one;
mod removal;
mod retention;
mod scale;
mod scaler;
