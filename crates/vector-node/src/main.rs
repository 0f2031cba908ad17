//! The `vector-node` binary. The node itself is in this crate's library.
//! The module `files` has the commands `import`, `export`, `backup`, `restore` and `backups`.

mod files;
mod json;

use std::ffi::OsString;
use std::process::ExitCode;

use ruvector_cluster_server::process;
use vector_node::node::{self, NodeError};

/// Returns free memory to the OS. The system allocator retains the memory of deleted vectors.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    process::use_small_pages();
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(command) = files::Command::from_arguments(&args) {
        return command.run();
    }
    let line = process::parse(args);
    process::run(|shutdown| node::run_with(line, shutdown), NodeError::is_misconfiguration)
}
