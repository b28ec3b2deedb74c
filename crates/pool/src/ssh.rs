//! Builds the arguments of `ssh`, for pools, sites and tunnels.

/// The options of an `ssh` command. The first value of an option counts, and the user's ssh
/// configuration supplies the options that are not set here.
#[derive(Clone, Debug, Default)]
pub struct SshLine(Vec<String>);

impl SshLine {
    /// Adds arguments.
    #[must_use]
    pub fn args<'a>(mut self, arguments: impl IntoIterator<Item = &'a str>) -> SshLine {
        self.0.extend(arguments.into_iter().map(str::to_owned));
        self
    }

    /// Adds settings such as `ControlMaster=no`.
    #[must_use]
    pub fn options(self, options: &[&str]) -> SshLine {
        self.args(options.iter().flat_map(|option| ["-o", option]))
    }

    /// Makes `ssh` fail instead of asking a question or waiting for long.
    #[must_use]
    pub fn unattended(self) -> SshLine {
        self.options(&["BatchMode=yes", "ConnectTimeout=10"])
    }

    /// Returns all arguments up to the host. The remote command follows them.
    pub fn to(self, host: &str) -> Vec<String> {
        // Forwards on the command line are wanted, and `ClearAllForwardings` would clear them too.
        let has_forward = self.0.iter().any(|word| {
            ["-L", "-R", "-D"].iter().any(|flag| word.starts_with(flag))
                || word.to_ascii_lowercase().contains("remoteforward")
        });
        self.options(if has_forward {
            &[]
        } else {
            &["ClearAllForwardings=yes"]
        })
        .options(&NOT_INTERACTIVE)
        .args([host])
        .0
    }
}

/// Switches off the settings for interactive sessions, as `scp` does. Agent forwarding stays, because
/// a site may need it to reach another login node.
const NOT_INTERACTIVE: [&str; 4] = [
    "RemoteCommand=none",
    "RequestTTY=no",
    "PermitLocalCommand=no",
    "ForwardX11=no",
];
