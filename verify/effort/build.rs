//! Passes the profile's optimization level on to the library, since Cargo reveals it only to build scripts.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=OPT_LEVEL={}", std::env::var("OPT_LEVEL").expect("Cargo sets OPT_LEVEL"));
}
