//! Checks that the headers in `include/` match cbindgen's output. `MUSTER_GOLDEN=write` regenerates
//! them.

use std::path::Path;
use std::{env, fs};

use cbindgen::{Builder, Config};

#[test]
fn headers_match_the_sources() {
    check_header("muster", "", "native", "error task result queue run_all");
    check_header("rmsummary", "cctools/", "work_queue", "resources");
    check_header(
        "work_queue",
        "cctools/",
        "work_queue",
        "constants task_struct task task_files queue settings stats refused",
    );
}

/// Compares `include/<dir><name>.h` with the header that cbindgen generates from `files`, a
/// space-separated list of source files in `src/<module>/`.
fn check_header(name: &str, dir: &str, module: &str, files: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut config = Config::from_file(root.join(format!("cbindgen/{name}.toml")))
        .expect("the header's cbindgen configuration is valid");
    config.language = cbindgen::Language::C;
    config.include_guard = Some(format!("{}_H", name.to_uppercase()));
    config.autogen_warning =
        Some("/* Written by cbindgen from the sources in crates/capi/src. */".to_owned());
    (config.cpp_compat, config.usize_is_size_t, config.line_length) = (true, true, 140);
    let sources = files.split(' ').map(|file| root.join(format!("src/{module}/{file}.rs")));
    let builder = sources.fold(Builder::new().with_config(config), Builder::with_src);
    let mut bytes = Vec::new();
    builder.generate().expect("the sources are valid").write(&mut bytes);
    let mut header = String::from_utf8(bytes).expect("the generated header is UTF-8");
    for (generated, replacement) in REPLACEMENTS {
        header = header.replace(generated, replacement);
    }
    let path = root.join(format!("include/{dir}{name}.h"));
    if env::var("MUSTER_GOLDEN").is_ok_and(|mode| mode == "write") {
        fs::write(&path, &header).expect("the header is written");
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|known| known == header),
        "{name}.h is outdated: run this with MUSTER_GOLDEN=write"
    );
}

/// Text replacements applied to cbindgen's output. They translate the string wrappers that cbindgen
/// does not know, and remove `const` from handles that use interior mutability.
const REPLACEMENTS: [(&str, &str); 7] = [
    ("const Text *", "const char *const *"),
    ("OwnedText ", "char *"),
    ("Text ", "const char *"),
    ("rmsummary *", "struct rmsummary *"),
    ("struct struct", "struct"),
    ("const struct muster_", "muster_"),
    ("const struct work_queue *", "struct work_queue *"),
];
