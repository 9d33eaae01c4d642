//! The checks of the fuzz targets hold for their corpora. `glocal-wire` and `glocal-store` replay the other targets.

#[path = "../fuzz/checks/bundle.rs"]
mod bundle;
#[path = "../fuzz/checks/corpus.rs"]
mod corpus;
#[path = "../fuzz/checks/mqtt_packets.rs"]
mod mqtt_packets;
#[path = "../fuzz/checks/native_frames.rs"]
mod native_frames;
#[path = "../fuzz/checks/slices.rs"]
mod slices;
#[path = "../fuzz/checks/token.rs"]
mod token;

use crate::tidy::root;

#[test]
fn the_corpus_is_replayed() {
    corpus::replay(root(), "bundle", bundle::check);
    corpus::replay(root(), "mqtt_packets", mqtt_packets::check);
    corpus::replay(root(), "native_frames", native_frames::check);
    corpus::replay(root(), "slices", slices::check);
    corpus::replay(root(), "token", token::check);
}
