//! The `glocal` command.

/// Version with the commit from `build.rs`. It is defined here so that a new commit rebuilds only this file.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    glocal_cli::main(VERSION)
}
