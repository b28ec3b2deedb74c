//! Recognises shell code in a task's command, and selects the shell that runs it. Shell code is
//! either the whole command (a shell line, such as `'sort {} | uniq'`) or the script after `sh -c`.

use muster_proto::path::split_name;
use muster_proto::text::shell::is_posix_shell;

use super::QuotedWords;
use super::script_variables::Dialect;

/// The shell that runs a shell command.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Shell {
    /// The program and options from `--shell`. Empty for the default shell.
    chosen: Vec<String>,
}

impl Shell {
    /// Parses the value of `--shell`: a program, which may have options.
    ///
    /// # Errors
    /// Fails if the text names no program, or has an unclosed quote.
    pub fn parse(text: &str) -> Result<Shell, String> {
        let mut command = text.parse::<QuotedWords>().map_err(|error| error.to_string())?.words;
        if command.first().is_none_or(String::is_empty) {
            return Err("expected a program such as zsh, or 'bash -o pipefail'".to_owned());
        }
        // Pass `--norc`, because bash reads `~/.bashrc` if it believes that sshd started it.
        if split_name(&command[0]).1 == "bash" {
            command.insert(1, "--norc".to_owned());
        }
        Ok(Shell { chosen: command })
    }

    /// Returns whether the user has not chosen a shell.
    pub fn is_default(&self) -> bool {
        self.chosen.is_empty()
    }

    /// Returns the arguments that precede a shell command. The default is `sh -c`. The worker runs
    /// bash instead of `sh` if the task's settings prefer bash.
    pub fn words(&self) -> Vec<String> {
        let mut arguments = self.chosen.clone();
        arguments.extend(arguments.is_empty().then(|| "sh".to_owned()));
        arguments.push("-c".to_owned());
        arguments
    }

    pub(super) fn dialect(&self) -> Dialect {
        if self.chosen.first().is_none_or(|program| is_posix_shell(program)) {
            Dialect::Posix
        } else {
            Dialect::Other
        }
    }
}

/// Returns whether a command given as one string is shell code, that is, contains whitespace or
/// shell metacharacters.
pub fn is_shell_line(word: &str) -> bool {
    let is_special =
        |character: char| character.is_whitespace() || "|&;<>()$`\"'*?#~=%!".contains(character);
    word.trim().contains(is_special)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_commands_are_distinguished_from_program_names() {
        assert!(["gzip -k {}", "cat<x", "A=1 prog"].into_iter().all(is_shell_line));
        assert!(!["gzip", "./a.out"].into_iter().any(is_shell_line));
    }
}
