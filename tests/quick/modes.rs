//! Tests that a task has its submitter's umask, and that its outputs keep their modes.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end, script};
use crate::wait::SOON;

#[test]
fn outputs_get_the_modes_that_the_shell_gives_them() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w1", &address, 1);
    // `unseen` is no input, so the task creates it, while the shell overwrites it.
    let text = r#"
        task='umask > mask; echo > new; echo > unseen; mkdir -p plain/empty closed
            for mode in 600 666 777 444; do echo > f$mode; chmod $mode f$mode; done
            echo > closed/f; ln -s f closed/link; chmod 500 closed; mkdir -m 777 open'
        for mask in 002 077; do for how in shell muster; do (
            umask 022; mkdir $how$mask; cd $how$mask; mkdir in; echo > in/f; echo > unseen
            chmod 600 in/f unseen; umask $mask
            for line in "$task" 'chmod 664 in/f; chmod 710 in'; do
                if [ $how = shell ]; then sh -c "$line"
                else $MUSTER run -q --master $MASTER --input in --output . -- sh -c "$line"; fi
            done
            { cat mask; find . -printf '%p %y %m\n' | sort; } > ../$how$mask.list; chmod 700 closed
        ) done; diff shell$mask.list muster$mask.list || exit 1; done
        head -q -n 1 muster*.list"#;
    let mut command = script(&fixture, text);
    command.env("MASTER", &address);

    let result = run_to_end(command, SOON).ended_with(0);

    assert_eq!(result.stdout, "0002\n0077\n");
}
