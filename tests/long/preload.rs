//! Compiles the C libraries that tests load into a server with `LD_PRELOAD`.

use std::process::Command;

use harness::wait::output;
use tempfile::{NamedTempFile, TempPath};

/// `source` is a path in this directory. The library is deleted when the result is dropped.
pub(crate) fn compile(source: &str) -> TempPath {
    let library = NamedTempFile::with_suffix(".so").unwrap().into_temp_path();
    let mut compile = Command::new("cc");
    compile.args(["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]).arg(&library);
    let compiled = output(compile.arg(harness::project("tests/long").join(source)));
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    library
}
