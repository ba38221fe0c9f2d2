//! Header compression (RFC 7541).
//!
//! The [`Decoder`] keeps the table that the peer fills. The [`Encoder`] has no such table: responses have few and short headers,
//! and a table would cost more than the bytes that it saves.

mod decode;
mod encode;
mod huffman;
mod table;

pub(crate) use decode::Decoder;
pub use encode::Encoder;
pub use table::Field;
