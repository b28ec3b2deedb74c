//! A test host on which shell scripts replace programs such as `systemctl` and `sbatch`. The
//! scripts get the fixture's directory in `$HOST`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::fixture::{CommandLine, Fixture, RunResult, run_to_end};
use crate::wait::LONG;

/// A host whose mock programs come first in `PATH`.
pub struct Host {
    pub fixture: Fixture,
}

impl Host {
    /// Installs a mock for each `(program name, shell script)` pair.
    pub fn new(programs: &[(&str, &str)]) -> Host {
        let fixture = Fixture::new();
        fs::create_dir(fixture.path("bin")).expect("a directory");
        for (name, script) in programs {
            let path = fixture.path("bin").join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("a script");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))
                .expect("the script is made executable");
        }
        Host { fixture }
    }

    /// Runs `muster` with the arguments in `line`.
    pub fn run(&self, line: impl CommandLine) -> RunResult {
        self.finish(self.fixture.muster(line))
    }

    /// Runs any command on this host, and waits for it to finish.
    pub fn finish(&self, command: Command) -> RunResult {
        run_to_end(self.with_mocks(command), LONG)
    }

    pub fn with_mocks(&self, mut command: Command) -> Command {
        let mock_dir = self.fixture.path("bin").display().to_string();
        let path = std::env::var("PATH").expect("PATH is set");
        command
            .env("PATH", format!("{mock_dir}:{path}"))
            .env("HOME", self.fixture.path("home"))
            .env("HOST", self.fixture.path(""))
            .env_remove("XDG_CONFIG_HOME");
        command
    }

    /// Returns the PID of the only service, if it is running.
    pub fn service_pid(&self) -> Option<String> {
        let list = self.run("service list").ended_with(0).stdout;
        let (_, rest) = list.split_once("runs as process ")?;
        Some(rest.split_whitespace().next()?.to_owned())
    }
}

/// A mock `crontab` that keeps the table in a file.
pub const CRONTAB: &str = r#"case $1 in
-l) cat "$HOST/crontab" 2>/dev/null || { echo "no crontab for me" >&2; exit 1; } ;;
-) cat > "$HOST/crontab" ;;
esac"#;
