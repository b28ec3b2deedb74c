//! Tests that Muster closes its own directories to other users, and changes no other directory.

use crate::fixture::{Fixture, run_to_end, script};
use crate::wait::SOON;

#[test]
fn open_directories_of_an_existing_installation_are_repaired() {
    let fixture = Fixture::new();
    let text = r#"
        umask 022; $MUSTER run -q true || exit 1
        mkdir -p "$MUSTER_STATE/projects"; chmod 755 "$MUSTER_STATE"
        $MUSTER runs > /dev/null; stat -c %a "$MUSTER_STATE""#;

    let result = run_to_end(script(&fixture, text), SOON).ended_with(0);

    assert_eq!(result.stdout, "700\n");
}

#[test]
fn directory_with_other_files_keeps_its_mode() {
    let fixture = Fixture::new();
    let text = r#"
        umask 022; mkdir shared; echo > shared/notes
        MUSTER_STATE=$PWD/shared $MUSTER run -q true; stat -c %a shared"#;

    let result = run_to_end(script(&fixture, text), SOON).ended_with(0);

    assert_eq!(result.stdout, "755\n");
}
