//! The bodies of the fuzz targets. Each function panics if its parser panics or violates an
//! invariant.
//!
//! `cargo xtask fuzz` searches for failing inputs. Inputs that failed in the past are kept in
//! `seeds`, and a regression test replays them.

mod bytes;
mod text;

pub use bytes::{frames, journal, records};
pub use text::{jx, makeflow, placeholders, sbatch};

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn no_seed_breaks_its_target() {
        let targets = [
            ("frames", frames as fn(&[u8])),
            ("journal", journal),
            ("records", records),
            ("jx", jx),
            ("makeflow", makeflow),
            ("placeholders", placeholders),
            ("sbatch", sbatch),
        ];
        for (name, target) in targets {
            let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(name);
            let seeds: Vec<_> = fs::read_dir(directory).expect("seeds").collect();
            assert!(!seeds.is_empty(), "{name}");
            for seed in seeds {
                target(&fs::read(seed.expect("an entry").path()).expect("a seed"));
            }
        }
    }
}
