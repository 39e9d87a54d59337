//! Compiles programs for the kernel. Build scripts include this file.

use std::path::{Path, PathBuf};
use std::process::{Command, exit};
use std::{env, fs};

/// Compiles `source` to a file of the same name with the ending `.o` in the folder for what build scripts make.
pub(crate) fn compile(source: &str) {
    println!("cargo:rerun-if-changed={source}");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let object = out.join(Path::new(source).with_extension("o").file_name().expect("a source is a file"));
    // Debian keeps <asm/types.h> in a folder for each architecture, which clang does not search for this target.
    let headers = format!("/usr/include/{}-linux-gnu", env::consts::ARCH);
    let mut clang = Command::new("clang");
    // C23. Debian 12's clang 14 knows it only by this name.
    clang.arg("-std=gnu2x");
    clang
        .args(["-O2", "-g", "-Wall", "-Wextra", "-Werror", "-target", "bpf", "-mcpu=v3", "-c", source, "-o"]);
    clang.arg(&object);
    // The program needs fewer barriers where processors keep reads in order, and let no write pass an earlier access.
    if env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|target| target == "x86_64") {
        clang.args(["-DREADS_IN_ORDER", "-DWRITES_IN_ORDER"]);
    }
    if fs::exists(&headers).unwrap_or_default() {
        clang.args(["-I", &headers]);
    }
    let failure = match clang.status() {
        Ok(status) if status.success() => return,
        Ok(_) => "clang does not compile it".to_owned(),
        Err(error) => format!("clang does not start: {error}"),
    };
    eprintln!("{source}: {failure}. Install clang and libbpf-dev; `ops/setup run` does it.");
    exit(1);
}
