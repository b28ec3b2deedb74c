//! Recognises shell code in a task's command, and selects the shell that runs it. Shell code is
//! either the whole command (a shell line, such as `'sort {} | uniq'`) or the script after `sh -c`.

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
    /// Fails if the text names no program.
    pub fn parse(text: &str) -> Result<Shell, String> {
        let command = shlex::split(text)
            .filter(|arguments| arguments.first().is_some_and(|program| !program.is_empty()));
        let mut command = command.ok_or("expected a program such as zsh, or 'bash -o pipefail'")?;
        // Pass `--norc`, because bash reads `~/.bashrc` if it believes that sshd started it.
        if base_name(&command[0]) == "bash" {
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

/// Returns the positions of scripts in a command: `TEXT` in each `sh OPTIONS -c TEXT`.
pub(super) fn script_positions(arguments: &[impl AsRef<str>]) -> Vec<usize> {
    let shells = (0..arguments.len()).filter(|index| is_posix_shell(arguments[*index].as_ref()));
    shells.filter_map(|index| find_script_operand(arguments, index)).collect()
}

/// Returns the index of the script, if the shell at index `shell` is called with `-c`.
fn find_script_operand(arguments: &[impl AsRef<str>], shell: usize) -> Option<usize> {
    let mut index = shell + 1;
    let mut has_c_option = false;
    loop {
        let word = arguments.get(index)?.as_ref();
        let letters = word.strip_prefix(['-', '+']);
        let letters = letters.filter(|letters| {
            letters.chars().all(|letter| letter.is_alphanumeric() || letter == '-')
        });
        // Skip each option and its values; the script is the first other argument. `letters` lacks
        // the leading `-`, so `"-"` means `--` and `"-rcfile"` means `--rcfile FILE`.
        index += match letters {
            None => return has_c_option.then_some(index),
            Some("" | "-") => {
                return Some(index + 1).filter(|index| has_c_option && *index < arguments.len());
            }
            Some("-rcfile" | "-init-file") => 2,
            Some(long) if long.starts_with('-') => 1,
            Some(letters) => {
                has_c_option |= letters.contains('c');
                // Skip one more argument for each `o` or `O`, which takes an option name.
                1 + letters.matches(['o', 'O']).count()
            }
        };
    }
}

fn is_posix_shell(program: &str) -> bool {
    const SHELLS: [&str; 9] = ["sh", "bash", "dash", "ksh", "ksh93", "mksh", "zsh", "ash", "yash"];
    SHELLS.contains(&base_name(program))
}

fn base_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_commands_are_distinguished_from_program_names() {
        assert!(["gzip -k {}", "cat<x", "A=1 prog"].into_iter().all(is_shell_line));
        assert!(!["gzip", "./a.out"].into_iter().any(is_shell_line));
    }

    #[test]
    fn script_is_found_after_shell_options() {
        for (command, script_index) in [
            ("sh -c S", Some(2)),
            ("bash -euo pipefail -c S x", Some(4)),
            ("bash -l -c S", Some(3)),
            ("/bin/bash --login -O extglob +o posix -ce S", Some(7)),
            ("env A=1 bash --rcfile r -c -e -- S", Some(8)),
            ("bash -oc pipefail S", Some(3)),
            ("bash script.sh -c x", None),
            ("bash --norc script.sh", None),
            ("bash -c", None),
        ] {
            let arguments: Vec<&str> = command.split(' ').collect();
            assert_eq!(script_positions(&arguments).pop(), script_index, "{command}");
        }
    }
}
