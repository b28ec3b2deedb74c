//! Checks that a symbolic link returned by a task does not lead out of the download directory.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};

/// Returns whether the link `name` with this `target` points inside `root`. The link's parent
/// directory must exist.
pub(super) fn stays_inside(root: &Path, name: &Path, target: &[u8]) -> bool {
    let parts = Path::new(OsStr::from_bytes(target)).components();
    let parts = Vec::from_iter(parts.filter(|part| *part != Component::CurDir));
    let levels = parts.iter().take_while(|part| **part == Component::ParentDir).count();
    let (up, down) = parts.split_at(levels);
    // Allow `..` only at the start, because after another link it could lead anywhere.
    if !down.iter().all(|part| matches!(part, Component::Normal(_))) {
        return false;
    }
    if up.is_empty() {
        return true;
    }
    let (Some(parent), Some(ancestor)) = (name.parent(), name.ancestors().nth(levels + 1)) else {
        return false;
    };
    // The parent may itself be a link. After `a -> .`, the link `a/b -> ..` seems to point to
    // `root`, but points above it. So compare where the target seems to lead with where it leads.
    let mut apparent = root.join(ancestor);
    let mut actual = root.join(parent);
    actual.extend(up);
    let mut down = down.iter();
    while !is_same_file(&apparent, &actual) {
        // The paths can still meet, for example if the user has linked both `in` and `out` to a
        // scratch disk, and the task returns `out/x -> ../in/x`.
        let Some(part) = down.next() else {
            return false;
        };
        apparent.push(part);
        actual.push(part);
    }
    true
}

fn is_same_file(first: &Path, second: &Path) -> bool {
    matches!((first.canonicalize(), second.canonicalize()), (Ok(first), Ok(second)) if first == second)
}
