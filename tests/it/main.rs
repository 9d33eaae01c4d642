//! Integration tests of all crates together, in one binary.
//!
//! `tidy` checks the rules for the source code. `docs` runs the commands in the documents.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "helpers of tests are tests"
)]

#[macro_use]
#[path = "support/prerequisites.rs"]
mod prerequisites;

mod bench_cli;
mod docs;
#[path = "../../src/logic/core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
mod fuzz_corpus;
mod isolation_matrix;
mod joining;
mod mesh;
mod samples;
mod sites;
mod stream_store;
mod support;
mod tenant_file;
mod tidy;
