//! Builds `ssh` command lines for pools, sites and tunnels.

/// The options of an `ssh` command. If an option is repeated, `ssh` uses the first value. The
/// user's SSH configuration supplies any options that are not set here.
#[derive(Clone, Debug, Default)]
pub struct SshLine(Vec<String>);

impl SshLine {
    #[must_use]
    pub fn args<'a>(mut self, arguments: impl IntoIterator<Item = &'a str>) -> SshLine {
        self.0.extend(arguments.into_iter().map(str::to_owned));
        self
    }

    /// Adds `-o` settings such as `ControlMaster=no`.
    #[must_use]
    pub fn options(self, options: &[&str]) -> SshLine {
        self.args(options.iter().flat_map(|option| ["-o", option]))
    }

    /// Makes `ssh` fail instead of prompting or waiting long for a connection.
    #[must_use]
    pub fn unattended(self) -> SshLine {
        self.options(&["BatchMode=yes", "ConnectTimeout=10"])
    }

    /// Returns the arguments up to and including `host`. The caller appends the remote command.
    pub fn to(self, host: &str) -> Vec<String> {
        // `ClearAllForwardings` disables the port forwards in the user's SSH configuration. It also
        // clears forwards on the command line, so leave it out if there are any.
        let has_forward = self.0.iter().any(|arg| {
            ["-L", "-R", "-D"].iter().any(|flag| arg.starts_with(flag))
                || arg.to_ascii_lowercase().contains("remoteforward")
        });
        self.options(if has_forward { &[] } else { &["ClearAllForwardings=yes"] })
            .options(&NOT_INTERACTIVE)
            .args([host])
            .0
    }
}

/// Turns off settings meant for interactive sessions, as `scp` does. Agent forwarding is left
/// alone, because a site may need it to reach another login node.
const NOT_INTERACTIVE: [&str; 4] =
    ["RemoteCommand=none", "RequestTTY=no", "PermitLocalCommand=no", "ForwardX11=no"];
