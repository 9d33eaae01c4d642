//! Streams and buckets at a distant home.

mod buckets;
mod stream_commands;
mod streams;
